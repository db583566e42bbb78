"""A topic copy writes each committed record once and in order, across stops and failures."""

import shutil

import pytest
from confluent_kafka import Producer

from exactlog.cli.exit_codes import ExitCode, exit_code_of
from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline import copy_topics
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.jobs.topic_copy import CopyLoopError
from exactlog.testing import Broker, ErrorCode
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.transactions import BrokerWriter
from tests.support.written_topics import committed_in

pytestmark = pytest.mark.peer


@pytest.fixture
def source():
    with Broker() as running:
        running.create_topic("orders", partitions=2)
        yield running


@pytest.fixture
def target():
    with Broker() as running:
        for topic in ("orders", "all"):
            running.create_topic(topic, partitions=2)
        yield running


@pytest.fixture
def copy(spark, source, target, tmp_path):
    """Return a function that copies from the source's directory to the target, resuming from one checkpoint."""

    def run(**more):
        given = {"path": source.data_dir, "to": target.bootstrap_servers, "txn_app_id": "copy"}
        return copy_topics(spark, checkpoint=tmp_path / "checkpoint", **given | more)

    return run


def write(source, count, *, first=0):
    for partition in (0, 1):
        writer = BrokerWriter(source, "orders", partition=partition)
        for number in range(first, first + count):
            writer.plain(b"%d" % number)


def numbers(target, topic="orders"):
    """Return the values of each partition as numbers, in order."""
    found = committed_in(target.bootstrap_servers, topic)
    return [[int(each.record.value) for each in found.get(partition, ())] for partition in (0, 1)]


def test_copy_in_many_transactions_keeps_partition_order(copy, source, target):
    write(source, 40)

    report = copy(bytes_per_batch=1_000)

    assert report.rows == 80
    assert report.batches > 3
    assert numbers(target) == [list(range(40))] * 2


def test_copy_on_older_spark_continues_after_a_replayed_batch(copy, source, target, tmp_path, single_batches):
    write(source, 2)
    copy()
    shutil.rmtree(tmp_path / "checkpoint/commits")  # The driver has died before Spark's commit.
    write(source, 3, first=2)

    copy()

    assert numbers(target) == [list(range(5))] * 2


def test_copy_stopped_between_batches_exits_cleanly_and_resumes(copy, source, target, capfd):
    write(source, 40)
    told = []

    first = copy(bytes_per_batch=1_000, progress=told.append, is_stopping=lambda: len(told) >= 2)

    assert first.is_stopped
    assert 0 < first.rows < 80
    assert first.offset_lag > 0
    copied = numbers(target)
    assert [found == list(range(len(found))) for found in copied] == [True, True]

    write(source, 10, first=40)
    second = copy()
    assert not second.is_stopped
    assert second.offset_lag == 0
    assert numbers(target) == [list(range(50))] * 2
    said = capfd.readouterr()
    assert "Exception" not in said.err + said.out
    assert "Traceback" not in said.err + said.out


def test_failed_batch_is_copied_once_by_the_next_run(copy, source, target):
    write(source, 20)
    with target.faults.fail("Produce", ErrorCode.TOPIC_AUTHORIZATION_FAILED), pytest.raises(ExactlogError) as raised:
        copy()
    assert exit_code_of(raised.value) is ExitCode.NOT_ALLOWED
    assert "\n" not in str(raised.value)
    write(source, 5, first=20)

    copy()

    assert numbers(target) == [list(range(25))] * 2


def test_copy_can_repartition_into_another_topic(copy, source, target):
    write(source, 10)

    copy(target_topic="all", keep_partitions=False)

    assert sorted(number for found in numbers(target, "all") for number in found) == sorted([*range(10), *range(10)])


def test_copy_into_the_same_topic_is_rejected(copy, source):
    write(source, 1)

    for to_itself in ({}, {"path": None, "bootstrap": source.bootstrap_servers}):
        with pytest.raises(CopyLoopError, match="topic orders"):
            copy(to=source.bootstrap_servers, **to_itself)


def test_invalid_options_are_rejected(copy):
    with pytest.raises(InvalidOptionError, match=r"broker.*path"):
        copy(connector="kafka")
    with pytest.raises(InvalidOptionError, match=r"connector.*exactlog or kafka"):
        copy(connector="pulsar")
    with pytest.raises(InvalidOptionError, match="target broker"):
        copy(to="")


def test_compressed_records_fit_a_target_with_the_same_limit_at_about_the_same_size(copy, source, target):
    large = b"handle with care " * 200_000
    for partition, codec in enumerate(["gzip", "none"]):
        settings = {"compression.type": codec, "message.max.bytes": 10**7, "linger.ms": 200}
        producer = Producer({"bootstrap.servers": source.bootstrap_servers, **settings})
        for value in [b"order %d " % number * 20 for number in range(2_000)] + [large] * (codec == "gzip"):
            producer.produce("orders", value, partition=partition)
        assert producer.flush(60) == 0

    copy()

    before, after = (committed_in(each.bootstrap_servers, "orders") for each in (source, target))
    assert before[0][-1].record.value == large
    for partition in (0, 1):
        assert [each.record for each in after[partition]] == [each.record for each in before[partition]]
        sizes = [
            sum(file.stat().st_size for file in broker.data_dir.glob(f"topic=orders-part={partition}/*.log"))
            for broker in (source, target)
        ]
        assert 0.75 < sizes[1] / sizes[0] < 1.25


def test_checkpoint_is_rejected_for_another_target_topic(copy, source, target):
    write(source, 2)
    copy(target_topic="all")

    for other in ({}, {"target_topic": "orders", "txn_app_id": "other"}):
        with pytest.raises(InvalidOptionError, match="topic all"):
            copy(**other)

    assert numbers(target, "all") == [[0, 1]] * 2


def test_missing_targets_get_their_partitions_and_keep_their_records(copy, source):
    def add_topic(_):
        if not added:
            source.create_topic("later", partitions=2)
            BrokerWriter(source, "later", partition=1).plain(b"7")
        added.append(True)

    added = []
    write(source, 2)
    with Broker(config=KAFKA_EXPIRY) as empty:
        copy(to=empty.bootstrap_servers, follow=True, progress=add_topic, is_stopping=lambda: len(added) > 1)
        empty.clock.advance_ms(400 * 86_400_000)

        assert [numbers(empty), numbers(empty, "later")] == [[[0, 1]] * 2, [[], [7]]]
