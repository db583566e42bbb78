"""Several workers of one application: their saves are single requests, and none blocks or aborts another."""

import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Event

import pytest
from eventsourcing.persistence import DatabaseError, IntegrityError, OperationalError

from exactlog.core.protocol.messages.produce import ProduceRequest
from exactlog.testing import ErrorCode
from tests.conformance.eventsourcing.workers import Workers, event, save
from tests.support.sent_requests import recorded_requests

LARGE = bytes(700_000)
"""With its notification, this state needs two batches and therefore a transaction."""


@pytest.fixture
def workers(running_broker):
    with Workers(running_broker.bootstrap_servers) as found:
        yield found


@pytest.fixture
def pair(workers):
    """Two workers that have each saved once, and those saves."""
    one, other = workers.new(), workers.new()
    return one, other, save(one, event("a", 0)) | save(other, event("b", 0))


def test_alternating_workers_need_one_produce_for_each_save(monkeypatch, workers, pair):
    one, other, saved = pair
    requests = recorded_requests(monkeypatch)
    for version in range(1, 11):
        saved |= save(one, event("a", version), event(f"new{version}", 0))
        saved |= save(other, event("b", version))

    assert sum(isinstance(request, ProduceRequest) for request in requests) == 20
    assert len(requests) < 40  # the head caches poll in the background
    assert list(saved) == list(range(1, 33))
    workers.assert_recorded(saved)


@pytest.mark.parametrize("name", ["a", "new"])
def test_version_that_another_worker_has_just_saved_is_rejected(workers, pair, name):
    one, other, saved = pair
    saved |= save(other, event(name, 1))
    with pytest.raises(IntegrityError):
        save(one, event("bystander", 0), event(name, 1, b"too late"))
    saved |= save(one, event(name, 2))
    workers.assert_recorded(saved)


@pytest.mark.parametrize("way", ["drop", "drop_response"])
def test_renumbered_save_with_a_lost_request_or_response_returns_its_ids(running_broker, workers, pair, way):
    one, other, saved = pair
    fault = getattr(running_broker.faults, way)("Produce", times=1)
    saved |= save(one, event("a", 1), event("c", 0))
    saved |= save(other, event("b", 1)) | save(one, event("a", 2))
    assert fault.hits == 1
    workers.assert_recorded(saved)


def test_save_with_an_unknown_outcome_is_not_recorded_again(running_broker, workers, pair):
    one, _, saved = pair
    running_broker.faults.drop_response("Produce", times=1)
    running_broker.faults.fail("Produce", ErrorCode.UNKNOWN_SERVER_ERROR, times=1)
    with pytest.raises(OperationalError, match="outcome unknown"):
        save(one, event("a", 1))
    with pytest.raises(IntegrityError):
        save(one, event("a", 1))
    workers.assert_recorded(saved | {3: event("a", 1)} | save(one, event("a", 2)))


def test_workers_continue_after_the_broker_is_killed(running_broker, workers, pair):
    one, other, saved = pair
    running_broker.kill()
    running_broker.start()
    saved |= save(other, event("a", 1))
    with pytest.raises(IntegrityError):
        save(one, event("a", 1))
    workers.assert_recorded(saved | save(one, event("a", 2)))


def test_save_is_rejected_after_the_log_was_restored_and_has_grown_to_the_same_end(
    tmp_path, running_broker, workers, pair
):
    one, _, saved = pair
    directory = running_broker.data_dir
    running_broker.stop()
    shutil.copytree(directory, tmp_path / "copy")
    running_broker.start()
    save(one, event("a", 1))
    running_broker.stop()
    shutil.rmtree(directory)
    shutil.copytree(tmp_path / "copy", directory)
    running_broker.start()
    saved |= save(workers.new(), event("c", 0))

    with pytest.raises(DatabaseError):
        save(one, event("a", 2))
    workers.assert_recorded(saved)


def test_topic_that_compresses_stores_renumbered_saves(running_broker, workers):
    running_broker.create_topic(workers.topic, config={"compression.type": "gzip", "retention.ms": -1})
    one, other, saved = workers.new(), workers.new(), {}
    for version in range(3):
        saved |= save(one, event("a", version)) | save(other, event("b", version))
    workers.assert_recorded(saved)


def test_fenced_worker_cannot_save(workers):
    old = workers.new(EXACTLOG_TRANSACTIONAL_ID="single")
    saved = save(old, event("a", 0))
    new = workers.new(EXACTLOG_TRANSACTIONAL_ID="single")
    with pytest.raises(OperationalError, match="single"):
        save(old, event("b", 0))
    workers.assert_recorded(saved | save(new, event("c", 0)))


@pytest.mark.slow
@pytest.mark.quick
def test_racing_workers_record_each_version_once(workers):
    def race(number):
        recorder, saved = workers.new(EXACTLOG_REPLICATE="y"), {}
        for version in range(25):
            saved |= save(recorder, event(f"own{number}", version))
            with suppress(IntegrityError):
                saved |= save(recorder, event("shared", version, b"%d" % number))
        return saved

    with ThreadPoolExecutor(3) as threads:
        results = list(threads.map(race, range(3)))
    assert sum(map(len, results)) == 100
    workers.assert_recorded({number: each for saved in results for number, each in saved.items()})


@pytest.mark.slow
def test_large_save_is_not_starved_by_busy_workers(workers, pair):
    one, other, saved = pair
    is_done = Event()

    def keep_saving():
        own = {}
        while not is_done.is_set():
            own |= save(other, event("b", len(own) + 1))
        return own

    with ThreadPoolExecutor(1) as threads:
        busy = threads.submit(keep_saving)
        try:
            for version in range(1, 4):
                saved |= save(one, event("a", version, LARGE))
        finally:
            is_done.set()
    workers.assert_recorded(saved | busy.result())


DYING_WORKER = """
import os, sys
from eventsourcing.persistence import InfrastructureFactory, StoredEvent
from exactlog.client.wire.transactional_producer import WireTransactionalProducer
WireTransactionalProducer.commit = lambda _: os.kill(os.getpid(), 9)
recorder = InfrastructureFactory.construct(dict(os.environ)).application_recorder()
recorder.insert_events([StoredEvent("dead", 0, "happened", bytes(700_000))])
"""


@pytest.mark.slow
@pytest.mark.parametrize("blocked", ["save", "subscription"])
@pytest.mark.parametrize("kind", ["exactlog", pytest.param("apache_kafka", marks=pytest.mark.peer)])
def test_worker_killed_in_a_transaction_blocks_nobody_until_its_timeout(request, kind, blocked):
    broker = request.getfixturevalue("running_broker" if kind == "exactlog" else kind)
    with Workers(broker.bootstrap_servers) as workers:
        recorder = workers.new()
        saved = save(recorder, event("a", 0))
        ended = subprocess.run([sys.executable, "-c", DYING_WORKER], env=workers.env, timeout=60, check=False)
        assert ended.returncode == -signal.SIGKILL

        began = time.monotonic()
        if blocked == "subscription":
            with recorder.subscribe() as subscription:
                assert next(subscription).id == 1
        else:
            saved |= save(recorder, event("b", 0))
        assert time.monotonic() - began < 30  # the broker would abort the transaction only after 60 s
        workers.assert_recorded(saved)
