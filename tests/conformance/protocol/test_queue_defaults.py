"""A share group without any setting loses no job, and a job that waits for a retry holds up no other."""

import pytest
from msgspec.structs import replace

from exactlog.cluster.admin import update_state, upgrade_cluster
from exactlog.core.group.share.dead_letter_format import decode_dead_letter, own_dead_letter_topic
from exactlog.core.group.share.window import SEPARATE_FROM_RUNS
from exactlog.core.model.topic_name import collision_key, reason_name_is_invalid
from exactlog.core.protocol.messages.delete_groups import DeleteGroupsRequest
from exactlog.core.record.batch_format import iter_headers
from exactlog.core.record.record_format import decode_records
from exactlog.testing import Broker, Cluster
from tests.support.job_queues import COPY, ENABLE, LETTER_TOPIC, configure
from tests.support.raw_client import RawClient, batch_of, fetch_request
from tests.support.raw_shares import (
    ACCEPT,
    REJECT,
    RELEASE,
    RENEW,
    ShareMember,
    acquired_in,
    alter_share_offsets,
    start_waiting,
)
from tests.support.raw_transactions import TransactionalProducer
from tests.support.waiting import wait_until

OWN = "dlq.group.workers"
ONE_SHARD = {"offsets.topic.num.partitions": 1}
BACKOFF_MS = 300_000
LONG_BACKOFF = {"share.retry.backoff.ms": BACKOFF_MS}
"""The test clock also runs by itself, so a slow test could see a retry after the default delay."""


@pytest.fixture
def broker(tmp_path, request):
    with Broker(tmp_path / "data", config=getattr(request, "param", {})) as broker:
        yield broker


@pytest.fixture
def worker(raw, topic):
    return join(raw, topic)


def join(raw, topic, **options):
    member = ShareMember(raw, topic, group="workers", **options)
    assert member.heartbeat(0).error_code == 0
    return member


def add_jobs(worker, count):
    assert worker.raw.produce(worker.topic, batch_of(*[b"job"] * count)).error_code == 0


def reject_one(worker):
    add_jobs(worker, 1)
    ((offset, _, _),) = worker.fetch()
    assert worker.acknowledge((offset, offset, REJECT)) == 0


def wait_until_finished(worker):
    wait_until(lambda: worker.progress()[1] == 0)


def release_every_other(worker, count):
    """Leave `count` jobs waiting that are not adjacent, and return their offsets."""
    add_jobs(worker, 2 * count)
    ((first, last, _),) = worker.fetch()
    assert worker.acknowledge((first, last, *[RELEASE, ACCEPT] * count)) == 0
    return list(range(first, last, 2))


def count_separate_runs(broker):
    def count(node):
        return sum(map(len, node.services.groups.find("workers").machine.shares.separate_runs.values()))

    return broker._query_node(count)


def test_new_group_gets_the_waiting_committed_jobs_up_to_its_record_limit(raw, topic):
    producer = TransactionalProducer(raw, "shop")
    producer.init()
    producer.produce((topic, 0, b"aborted"))
    producer.end(False)
    producer.produce((topic, 0, b"first", b"second"))
    producer.end()
    producer.produce((topic, 0, b"open"))
    worker = join(raw, topic)
    assert list(iter(lambda: worker.fetch(max_records=1), [])) == [[(2, 2, 1)], [(3, 3, 1)]]


def test_group_that_started_at_the_end_keeps_its_position_under_the_default(raw, worker):
    add_jobs(worker, 2)
    configure(raw, "workers", {"share.auto.offset.reset": "latest"})
    assert worker.fetch() == []
    configure(raw, "workers", {"share.auto.offset.reset": None})
    add_jobs(worker, 1)
    assert worker.fetch() == [(2, 2, 1)]


def test_attempts_span_fifteen_seconds_and_end_in_a_dead_letter(broker, worker):
    add_jobs(worker, 1)
    began_ms = broker.clock.monotonic_ms()
    for attempt in range(1, 6):
        while not (acquired := worker.fetch()):
            broker.clock.advance_ms(500)
        assert acquired == [(0, 0, attempt)]
        worker.acknowledge((0, 0, RELEASE))
    assert broker.clock.monotonic_ms() - began_ms >= 15_000
    wait_until_finished(worker)
    (letter,) = map(decode_dead_letter, broker.records(OWN))
    assert (letter.offset, letter.delivery_count, letter.copy) == (0, 5, None)


def work(broker, worker, job_ms, *, poll_ms=0, rest_ms=0):
    """Finish the queue in polls of the default size, and return the size of each and whether its lock has held."""
    polls = []
    while not polls or worker.progress()[1]:
        ranges = [(first, last, ACCEPT) for first, last, _ in worker.fetch()]
        count = sum(last - first + 1 for first, last, _ in ranges)
        broker.clock.advance_ms(poll_ms + count * job_ms if ranges else 1_000)
        if ranges:
            polls.append((count, worker.acknowledge(*ranges) == 0))
            broker.clock.advance_ms(rest_ms)
    return polls


def test_polls_shrink_until_slow_jobs_fit_their_lock_and_grow_again_with_quick_jobs(broker, worker):
    add_jobs(worker, 600)
    polls = work(broker, worker, 915)
    assert polls[:2] == [(500, False), (50, False)]
    assert all(has_held for _, has_held in polls[2:])
    assert [count for count, _ in polls[2:13]] == [5, 10, 20, 10, 10, 20, 10, 10, 10, 20, 10]  # the trials become rarer
    add_jobs(worker, 1_130)
    assert [count for count, _ in work(broker, worker, 0)] == [10, 20, 40, 80, 160, 320, 500]
    assert broker.metrics()["exactlog_share_exhausted_total"] == 0


def expire_small_poll(broker, worker, waiting):
    """Let the lock of eight jobs expire, which limits the polls to one job. Then fill the queue to `waiting` jobs."""
    configure(worker.raw, "workers", {"share.retry.backoff.ms": 0})
    add_jobs(worker, 8)
    worker.fetch()
    broker.clock.advance_ms(30_000)
    if waiting > 8:
        add_jobs(worker, waiting - 8)


@pytest.mark.parametrize("times", [{"rest_ms": 60_000}, {"poll_ms": 9_000}, {"poll_ms": 20_000}], ids=str)
def test_polls_return_to_their_size_if_their_time_does_not_depend_on_it(broker, worker, times):
    expire_small_poll(broker, worker, 1_511)

    assert work(broker, worker, 0, **times) == [(count, True) for count in (1, 2, 4, 8, 16, 32, 64, 128, 256, 500, 500)]


def test_trial_of_slow_jobs_keeps_its_lock_and_the_next_poll_has_the_usual_one(broker, connect, worker):
    expire_small_poll(broker, worker, 8)
    assert work(broker, worker, 20_000) == [(count, True) for count in (1, 2, 1, 1, 2, 1)]

    add_jobs(worker, 1)
    worker.fetch()
    broker.clock.advance_ms(30_000)
    assert join(connect(), worker.topic).fetch() == [(8, 8, 2)]


def test_released_jobs_do_not_make_polls_larger(broker, worker):
    expire_small_poll(broker, worker, 100)
    for attempt in (2, 3):
        assert worker.fetch() == [(0, 0, attempt)]
        assert worker.acknowledge((0, 0, RELEASE)) == 0


def test_early_renewal_does_not_end_a_poll(broker, worker):
    expire_small_poll(broker, worker, 100)
    assert worker.fetch() == [(0, 0, 2)]
    assert worker.acknowledge((0, 0, RENEW), is_renew_ack=True) == 0

    assert worker.fetch() == [(1, 1, 2)]


def test_waiting_worker_gets_a_smaller_poll_after_the_lock_of_another_has_expired(broker, connect, worker):
    configure(worker.raw, "workers", {"share.retry.backoff.ms": 0})
    add_jobs(worker, 500)
    worker.fetch()
    other = join(connect(), worker.topic)
    start_waiting(broker, other, max_records=500)
    broker.clock.advance_ms(30_000)
    assert acquired_in(other.raw.receive()) == [(0, 49, 2)]


@pytest.mark.parametrize("case", ["finishes in time", "hangs on one job", "disconnects", "has Kafka's mode"])
def test_polls_keep_their_size_unless_their_size_has_expired_a_lock(broker, connect, topic, case):
    worker, other = join(connect(), topic), join(connect(), topic)
    mode = "batch_optimized" if case == "has Kafka's mode" else None
    configure(worker.raw, "workers", {"share.retry.backoff.ms": 0, "share.acquire.mode": mode})
    add_jobs(worker, 500)
    worker.fetch()
    if case == "finishes in time":
        broker.clock.advance_ms(20_000)
        assert worker.acknowledge((0, 499, RELEASE)) == 0
    elif case == "hangs on one job":
        assert worker.acknowledge((0, 498, RELEASE)) == 0
    elif case == "disconnects":
        worker.raw.close()
        wait_until(lambda: len(broker._query_node(lambda node: node.services.groups.share_sessions.by_member)) == 0)
    broker.clock.advance_ms(30_000)
    assert other.fetch() == [(0, 499, 2)]


@pytest.mark.parametrize("state", ["delayed", "locked", "without its letter"])
def test_unfinished_job_holds_up_none_of_the_later_ones(raw, worker, state):
    configure(raw, "workers", LONG_BACKOFF | {LETTER_TOPIC: "dlq.missing"})
    add_jobs(worker, 5_001)
    worker.fetch(max_records=1)
    if state != "locked":
        worker.acknowledge((0, 0, RELEASE if state == "delayed" else REJECT))
    for first in range(1, 5_001, 500):
        assert worker.fetch() == [(first, first + 499, 1)]
        worker.acknowledge((first, first + 499, ACCEPT))
    assert worker.progress() == (0, 1)


def test_jobs_that_wait_for_their_letters_count_as_locked(raw, worker):
    configure(raw, "workers", {LETTER_TOPIC: "dlq.missing", "share.partition.max.record.locks": 100})
    add_jobs(worker, 101)
    assert worker.fetch() == [(0, 99, 1)]
    assert worker.fetch((0, 99, REJECT)) == []
    configure(raw, "workers", {LETTER_TOPIC: None})
    assert worker.fetch(max_wait_ms=60_000) == [(100, 100, 1)]


def test_window_at_its_limit_of_runs_delivers_only_retries(broker, raw, worker, monkeypatch):
    monkeypatch.setattr("exactlog.broker.apis.share_fetch.RUNS_MAX", 2)
    configure(raw, "workers", LONG_BACKOFF)
    release_every_other(worker, 2)
    add_jobs(worker, 1)
    assert worker.fetch() == []
    broker.clock.advance_ms(BACKOFF_MS)
    assert worker.fetch() == [(0, 0, 2), (2, 2, 2)]
    assert worker.fetch((0, 0, ACCEPT)) == [(4, 4, 1)]


@pytest.mark.parametrize("ending", ["kill", "stop"])
def test_many_waiting_jobs_survive_a_restart(broker, raw, worker, connect, ending):
    configure(raw, "workers", LONG_BACKOFF)
    waiting = [*release_every_other(worker, SEPARATE_FROM_RUNS + 1), *release_every_other(worker, 5)]
    assert count_separate_runs(broker) == len(waiting)
    getattr(broker, ending)()
    broker.restart()

    worker = join(connect(), worker.topic)
    assert count_separate_runs(broker) == len(waiting)
    assert (worker.fetch(), worker.progress()) == ([], (0, len(waiting)))
    broker.clock.advance_ms(BACKOFF_MS)
    assert worker.fetch() == [(offset, offset, 2) for offset in waiting]
    assert worker.acknowledge(*[(offset, offset, ACCEPT) for offset in waiting]) == 0
    assert (worker.progress(), count_separate_runs(broker)) == ((2 * len(waiting), 0), 0)


@pytest.mark.parametrize("broker", [ONE_SHARD], indirect=True)
def test_acknowledgement_does_not_rewrite_many_waiting_jobs(broker, raw, worker):
    configure(raw, "workers", LONG_BACKOFF)
    release_every_other(worker, 250)
    add_jobs(worker, 1)
    worker.fetch()
    before = len(broker.records("__consumer_offsets"))
    assert worker.acknowledge((500, 500, ACCEPT)) == 0
    (written,) = broker.records("__consumer_offsets")[before:]
    assert len(written.value) < 50


@pytest.mark.parametrize("offset", [0, -1, None])
def test_reset_or_deletion_of_a_group_deletes_its_separate_runs(broker, raw, worker, offset):
    release_every_other(worker, SEPARATE_FROM_RUNS + 1)
    worker.heartbeat(-1)
    if offset is None:
        assert raw.ask(DeleteGroupsRequest(groups_names=("workers",)), 2).results[0].error_code == 0
    else:
        assert raw.ask(alter_share_offsets("workers", worker.topic, offset), 0).error_code == 0
    assert count_separate_runs(broker) == 0


@pytest.mark.parametrize(
    "broker",
    [
        {
            "retention.ms": 1_000,
            "auto.create.topics.enable": False,
            "errors.deadletterqueue.topic.name.prefix": "failed.",
        }
    ],
    indirect=True,
)
def test_own_topic_is_created_once_and_keeps_its_letters_whatever_the_brokers_settings(broker, raw, caplog):
    topic = raw.create_topic(partitions=4, retention_ms=-1)
    worker = join(raw, topic, partitions=range(4))
    for partition in range(4):
        raw.produce(topic, batch_of(b"job"), partition=partition)
    assert len(worker.fetch()) == 4
    worker.acknowledge((0, 0, REJECT))
    wait_until(lambda: broker.metrics()["exactlog_share_dead_letters_total"] == 4)
    broker.clock.advance_ms(400 * 86_400_000)
    assert sorted(decode_dead_letter(each).source.partition for each in broker.records(OWN)) == [0, 1, 2, 3]
    assert "cannot write dead letters" not in caplog.text


@pytest.mark.parametrize("config", [{}, {ENABLE: "false"}])
def test_own_topic_that_a_client_has_created_gets_letters_unless_it_forbids_them(broker, worker, config):
    broker.create_topic(OWN, config=config)
    reject_one(worker)
    metric = "exactlog_share_dead_letters_" + ("blocked" if config else "total")
    wait_until(lambda: broker.metrics()[metric] == 1)
    assert len(broker.records(OWN)) == (0 if config else 1)


@pytest.mark.parametrize(("has_owner", "value"), [(True, b"job"), (False, None)])
def test_own_topic_gets_copies_only_if_a_checked_user_has_asked(broker, raw, worker, monkeypatch, *, has_owner, value):
    if not has_owner:  # as in release 1.1
        monkeypatch.setattr("exactlog.broker.handling.group_settings.owner_after", lambda *_: None)
    configure(raw, "workers", {COPY: "true"})
    reject_one(worker)
    wait_until_finished(worker)
    assert [each.value for each in broker.records(OWN)] == [value]


def test_own_topics_are_valid_distinct_and_stable():
    ids = [
        "a.b",
        "a_b",
        "a-b",
        "A_b",
        "a b",
        "a/b",
        "é",
        "è",
        ".",
        "..",
        "__a",
        "a\n",
        "x" * 200,
        "x" * 201,
        "x" * 32_767,
    ]
    ids += [own_dead_letter_topic(each).removeprefix("dlq.group")[1:] for each in ("a b", "é")]
    names = [own_dead_letter_topic(each) for each in ids]
    assert [reason_name_is_invalid(name) for name in names] == [None] * len(ids)
    assert len({collision_key(name).lower() for name in names}) == len(ids)
    assert names[:2] == ["dlq.group-a.b-2e7336dc8eba87ef472d", "dlq.group.a_b"]


@pytest.mark.parametrize("cluster_format", [3, 4])
def test_cluster_stores_only_what_its_format_allows(cluster_format):
    def stored_kinds():
        """Return the key types and value versions in the coordinator's log."""
        response = raw.ask(fetch_request(worker.topic._replace(name="__consumer_offsets"), 0), 12)
        content = response.responses[0].partitions[0].records
        records = [each for at, _ in iter_headers(content) for each in decode_records(content, at) if each.value]
        return {(int.from_bytes(each.key[:2]), int.from_bytes(each.value[:2])) for each in records}

    with Cluster(size=1, config=ONE_SHARD) as cluster:
        update_state(cluster._store, lambda record: replace(record, format=cluster_format))
        cluster.restart(1)
        with RawClient(int(cluster.address(cluster.leader).rpartition(":")[2])) as raw:
            worker = join(raw, raw.create_topic())
            reject_one(worker)
            wait_until_finished(worker)
            release_every_other(worker, SEPARATE_FROM_RUNS + 1)
            assert stored_kinds() == ({(10_000, 0)} if cluster_format == 3 else {(10_000, 0), (10_000, 1)})

            upgrade_cluster(cluster._store)

            def is_separated():
                add_jobs(worker, 1)
                worker.acknowledge(*[(first, last, RELEASE) for first, last, _ in worker.fetch(max_records=1)])
                return (10_001, 0) in stored_kinds()

            wait_until(is_separated)
