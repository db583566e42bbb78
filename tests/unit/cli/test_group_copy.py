"""`exactlog group copy-offsets` translates offsets only to a complete copy."""

import pytest

from exactlog.cli.exit_codes import ExitCode
from exactlog.client import offset_translation
from exactlog.testing import Broker
from tests.support.partitions import FIRST_MS
from tests.support.transactions import BrokerWriter

COMMITTED = [b"a", b"b", b"c", b"d"]


@pytest.fixture
def topic(exactlog_broker, exactlog_topic):
    """A topic with committed records at offsets 0, 1, 5 and 7, between markers and an aborted record."""
    writer = BrokerWriter(exactlog_broker, exactlog_topic)
    for producer_id, values, is_commit in ((1, [b"a", b"b"], True), (2, [b"aborted"], False), (3, [b"c"], True)):
        for value in values:
            writer.write(producer_id, value, timestamp_ms=FIRST_MS)
        writer.end(producer_id, is_commit=is_commit)
    writer.plain(b"d", timestamp_ms=FIRST_MS)
    return exactlog_topic


@pytest.fixture
def target(topic):
    with Broker() as broker:
        broker.create_topic(topic, partitions=1)
        yield broker


@pytest.fixture
def copy_offsets(run, topic, target, exactlog_group):
    """Return a function that writes values to the target, sets the group's offset, and runs the command."""

    def copy(values, offset, *options):
        for value in values:
            BrokerWriter(target, topic).plain(value, timestamp_ms=FIRST_MS)
        assert run("group", "reset-offsets", exactlog_group, topic, "--to", offset).code == 0
        return run("group", "copy-offsets", exactlog_group, "--to", target.bootstrap_servers, "-o", "json", *options)

    return copy


@pytest.fixture
def target_offsets(run, target, exactlog_group):
    def read():
        described = run("group", "describe", exactlog_group, "-b", target.bootstrap_servers)
        return [] if described.code else [row["committed_offset"] for row in described.value["offsets"]]

    return read


def test_every_offset_is_translated_to_the_first_unread_record(copy_offsets, target_offsets, monkeypatch):
    monkeypatch.setattr(offset_translation, "_OFFSETS_PER_READ", 3)
    copy_offsets([b"earlier", *COMMITTED], 0, "--dry-run")

    rows = [copy_offsets([], offset, "--dry-run").value[0] for offset in range(9)]

    assert [row["target_offset"] for row in rows] == [1, 2, 3, 3, 3, 3, 4, 4, 5]
    assert [row["unread"] for row in rows] == [4, 3, 2, 2, 2, 2, 1, 1, 0]
    assert target_offsets() == []


def test_offsets_are_committed_repeatably_but_never_replace_others(copy_offsets, target_offsets):
    assert copy_offsets(COMMITTED, 5).code == copy_offsets([], 5).code == 0
    assert target_offsets() == [2]

    assert copy_offsets([], 0).error["code"] == "copy-differs"
    assert target_offsets() == [2]


@pytest.mark.parametrize(
    ("values", "offset"),
    [([], 8), (COMMITTED[:3], 8), (COMMITTED[:3], 1), ([*COMMITTED, b"new"], 5), ([b"a", b"b", b"d"], 5), ([b"d"], 5)],
    ids=["empty", "behind a group at the end", "behind", "ahead", "gap", "start missing"],
)
def test_copy_that_differs_gets_no_offsets(copy_offsets, target_offsets, values, offset):
    ran = copy_offsets(values, offset)

    assert (ran.code, ran.error["code"]) == (ExitCode.CONFLICT, "copy-differs")
    assert target_offsets() == []


def test_open_transaction_is_rejected(copy_offsets, exactlog_broker, topic):
    BrokerWriter(exactlog_broker, topic).write(4, b"open")

    assert copy_offsets(COMMITTED, 5).error["code"] == "copy-differs"


def test_topic_without_offsets_or_without_a_copy_is_not_found(copy_offsets, run, topic, target):
    assert copy_offsets(COMMITTED, 5, "other").code == ExitCode.NOT_FOUND

    run("topic", "delete", topic, "--yes", "-b", target.bootstrap_servers)
    assert copy_offsets([], 5).code == ExitCode.NOT_FOUND
