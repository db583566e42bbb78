"""A failed job gets exactly one dead letter, and stays unfinished until it has it.

Each commit of a letter is made to fail.
"""

import errno
import random

import pytest
from msgspec.structs import replace

from exactlog.cluster.admin import update_state, upgrade_cluster
from exactlog.core.codec.compression import Compression
from exactlog.core.group.share.dead_letter_format import decode_dead_letter
from exactlog.core.model.error_code import ErrorCode
from exactlog.testing import Broker, Cluster, faults
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.held_timers import hold_share_checks
from tests.support.job_queues import COPY, ENABLE, LETTER_TOPIC, JobQueue, configure
from tests.support.raw_client import RawClient
from tests.support.raw_shares import ACCEPT, REJECT, RELEASE, alter_share_offsets
from tests.support.waiting import wait_until

FULL = OSError(errno.ENOSPC, "full")


@pytest.fixture
def broker(request):
    with Broker(config=getattr(request, "param", {})) as broker:
        yield broker


@pytest.fixture
def queue(broker, raw):
    return JobQueue(broker, raw)


@pytest.fixture(params=["tiny", "real"])
def _sizes(request, monkeypatch):
    if request.param == "tiny":
        monkeypatch.setattr("exactlog.broker.shares.dead_letters.LETTERS_PER_BATCH_MAX", 3)
        monkeypatch.setattr("exactlog.broker.shares.record_reads.CHUNK_BYTES", 30)


def origin(queue, offset, count, message):
    values = (queue.topic.name, 0, offset, queue.group, count, message)
    names = ("topic", "partition", "offset", "group", "delivery.count", "message")
    return tuple((f"__dlq.errors.{name}", str(value).encode()) for name, value in zip(names, values, strict=True))


def test_rejected_and_exhausted_jobs_are_copied_with_their_headers_and_origin(broker, queue, caplog):
    queue.configure({"share.delivery.count.limit": 2})
    queue.add(b"good", b"invalid", b"hangs")
    queue.fetch()
    assert queue.fetch((0, 2, ACCEPT, REJECT, RELEASE)) == [(2, 2, 2)]
    broker.clock.advance_ms(30_000)
    wait_until(lambda: queue.progress() == (3, 0))

    assert [(each.key, each.value, each.headers) for each in queue.letters()] == [
        (b"key", b"invalid", (("trace", b"7"), *origin(queue, 1, 1, "Offset rejected by client."))),
        (b"key", b"hangs", (("trace", b"7"), *origin(queue, 2, 2, "Offset delivery count exceeded the threshold."))),
    ]
    assert broker.metrics()["exactlog_share_dead_letters_total"] == 2
    assert f"dead-letters offset 1 of {queue.topic.name}-0" in caplog.text


def test_letter_without_a_copy_has_only_the_origin(queue):
    queue.configure({COPY: "false"})
    queue.fail(b"secret")
    (letter,) = queue.letters()
    topic_id = ("exactlog.dlq.topic.id", str(queue.topic.topic_id).encode())
    assert (letter.key, letter.value) == (None, None)
    assert letter.headers == (*origin(queue, 0, 1, "Offset rejected by client."), topic_id)


def test_job_that_is_itself_a_dead_letter_keeps_both_origins(queue):
    earlier = origin(queue, 99, 1, "earlier")
    queue.fail(b"job", headers=earlier)
    letter = decode_dead_letter(queue.letters()[0])
    assert (letter.offset, letter.copy.headers) == (0, earlier)


@pytest.mark.usefixtures("_sizes")
def test_scattered_failures_in_several_batches_each_get_their_own_copy(raw, queue):
    assert configure(raw, queue.letter_topic.name, {"max.message.bytes": 1_000}, resource_type=2) == 0
    for first in range(0, 30, 10):
        queue.add(*[b"%d" % number for number in range(first, first + 10)], compression=Compression.GZIP)
    queue.fetch()
    queue.acknowledge((0, 29, *[ACCEPT, REJECT, REJECT] * 10))
    queue.wait_for_letters()
    failed = [number for number in range(30) if number % 3]
    assert queue.dead_offsets() == [int(each.value) for each in queue.letters()] == failed


@pytest.mark.both_engines
@pytest.mark.usefixtures("_sizes")
@pytest.mark.parametrize("point", ["before_append", "after_append"])
def test_kill_between_the_commits_writes_each_letter_once(tmp_path, monkeypatch, point):
    monkeypatch.setattr("exactlog.broker.shares.tasks.RETRY_MS", 3_600_000)  # so that only the restart retries
    hold_share_checks(monkeypatch)
    with Broker(tmp_path) as broker, RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.add(*[b"job"] * 5)
        with faults.armed(f"share.letters.{point}", FULL):
            queue.reject_all()
            queue.wait_until_blocked()
        assert queue.progress() == (0, 5)
        for changed in ({"__dlq.errors.group": "other"}, {"__dlq.errors.partition": "1"}):
            broker.produce(queue.letter_topic.name, "foreign", headers=dict(origin(queue, 4, 1, "")) | changed)
        broker.kill()
        broker.restart()

        wait_until(lambda: len(queue.letters()) >= 7)  # no client has asked for the group
        with RawClient(broker.port) as queue.raw:
            wait_until(lambda: queue.progress() == (5, 0))
        assert [decode_dead_letter(each).offset for each in queue.letters() if each.value == b"job"] == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("commit", [1, 2, 3])
def test_failed_commit_of_any_step_writes_the_letter_once(tmp_path, commit):
    # This engine publishes within a group commit, so no other write reaches the fault point.
    with Broker(tmp_path, config={"commit.engine": "files"}) as broker, RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.fail(b"first")
        queue.add(b"second")
        with faults.armed("storage.round.before_write", FULL, at=1 + commit):  # the rejection comes first
            queue.reject_all()
            wait_until(lambda: broker.metrics()["exactlog_rounds_refused_total"] == 1)
        queue.retry_letters()
        assert (queue.dead_offsets(), queue.progress()) == ([0, 1], (2, 0))


def test_job_that_fails_again_after_a_reset_gets_another_letter(raw, queue):
    queue.fail(b"job")
    raw.ask(alter_share_offsets(queue.group, queue.topic, 0), 0)
    with faults.armed("share.letters.before_append", FULL):
        queue.reject_all()
        queue.wait_until_blocked()
    queue.retry_letters()
    assert (queue.dead_offsets(), queue.details().rejected) == ([0, 0], 2)


@pytest.mark.parametrize(
    ("name", "config", "named"),
    [
        ("dlq.missing", None, ENABLE),
        ("dlq.a b", None, LETTER_TOPIC),
        ("dlq.plain", {}, ENABLE),
        ("failures", {ENABLE: True}, "errors.deadletterqueue.topic.name.prefix"),
        ("dlq.compacted", {ENABLE: True, "cleanup.policy": "compact"}, "cleanup.policy"),
        ("dlq.small", {ENABLE: True, "max.message.bytes": 500}, "max.message.bytes"),
    ],
)
def test_job_waits_while_its_letter_cannot_be_written(broker, queue, caplog, *, name, config, named):
    if config is not None:
        broker.create_topic(name, config=config)
    queue.configure({LETTER_TOPIC: name})
    queue.add(random.Random(0).randbytes(1_000))
    queue.reject_all()
    queue.wait_until_blocked()
    queue.add(b"next")

    assert queue.fetch() == [(1, 1, 1)]
    assert queue.fetch((1, 1, ACCEPT)) == []
    assert queue.progress() == (0, 1)
    assert named in queue.details().problem
    assert queue.details().problem in caplog.text

    queue.configure({LETTER_TOPIC: queue.letter_topic.name})
    queue.retry_letters()
    assert (queue.dead_offsets(), queue.progress()) == ([0], (2, 0))
    wait_until(lambda: broker.metrics()["exactlog_share_dead_letters_blocked"] == 0)


def test_group_cannot_feed_itself_with_dead_letters(broker, raw):
    topic = raw.create_topic("dlq.jobs", errors_deadletterqueue_group_enable="true")
    queue = JobQueue(broker, raw, {LETTER_TOPIC: topic.name}, topic=topic)
    queue.add(b"job")
    queue.reject_all()
    queue.wait_until_blocked()
    assert queue.jobs() == [b"job"]


def test_empty_topic_name_skips_and_logs_the_waiting_jobs(queue, caplog):
    queue.configure({LETTER_TOPIC: "dlq.missing"})
    queue.add(b"job")
    queue.reject_all()
    queue.wait_until_blocked()
    queue.configure({LETTER_TOPIC: ""})
    queue.retry_letters()
    assert queue.progress() == (1, 0)
    assert f"skips offset 0 of {queue.topic.name}-0" in caplog.text


@pytest.mark.parametrize(
    "broker", [KAFKA_EXPIRY | {"errors.deadletterqueue.auto.create.topics.enable": True}], indirect=True
)
def test_missing_topic_is_created_with_unlimited_retention_if_the_broker_allows_it(broker, queue):
    queue.configure({LETTER_TOPIC: "dlq.new"})
    queue.fail(b"job")
    broker.clock.advance_ms(400 * 86_400_000)
    assert [each.value for each in broker.records("dlq.new")] == [b"job"]


@pytest.mark.parametrize(("retention_ms", "warnings"), [(86_400_000, 1), (-1, 0)])
def test_topic_with_limited_retention_gets_one_warning(broker, queue, caplog, retention_ms, warnings):
    broker.create_topic("dlq.own", config={ENABLE: "true", "retention.ms": retention_ms})
    queue.configure({LETTER_TOPIC: "dlq.own"})
    for job in (b"first", b"second"):
        queue.fail(job)
    assert len(broker.records("dlq.own")) == 2
    assert caplog.text.count("topic alter dlq.own") == warnings


def test_cluster_rejects_the_new_settings_before_its_upgrade():
    settings = {LETTER_TOPIC: "dlq.jobs", COPY: "true", "share.acquire.mode": "record_limit"}
    settings |= {"share.retry.backoff.ms": 1, "share.retry.backoff.max.ms": 2}
    with Cluster(size=1) as cluster:
        update_state(cluster._store, lambda record: replace(record, format=3))
        cluster.restart(1)
        with RawClient(int(cluster.address(cluster.leader).rpartition(":")[2])) as raw:
            for key, value in settings.items():
                assert configure(raw, "workers", {key: value}) == ErrorCode.INVALID_CONFIG
            upgrade_cluster(cluster._store)
            wait_until(lambda: configure(raw, "workers", settings) == 0)
