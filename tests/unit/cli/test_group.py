import asyncio
import json
import shlex
import threading
import uuid
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from exactlog.client.adapters import connect
from exactlog.eos import Processor
from tests.support.raw_client import RawClient
from tests.support.raw_consumers import beat, join
from tests.support.raw_shares import ACCEPT, ShareMember
from tests.support.waiting import wait_until


class Member:
    """A context manager that runs a group member in a thread. Entering waits until the member has read a record."""

    def __init__(self, bootstrap, group, topic):
        self._bootstrap, self._group, self._topic = bootstrap, group, topic
        self._has_read = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))

    async def _run(self):
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        async with (
            connect(f"kafka://{self._bootstrap}") as client,
            client.join_group(self._group, self._topic) as member,
        ):
            await anext(member.records())
            member.done()
            self._has_read.set()
            await self._stop.wait()

    def __enter__(self):
        self._thread.start()
        assert self._has_read.wait(timeout=60)
        return self

    def __exit__(self, *exception):
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()


@pytest.fixture
def topic(run, exactlog_topic):
    """A topic with three records in its one partition."""
    run("produce", exactlog_topic, stdin=b"a\nb\nc\n")
    return exactlog_topic


@pytest.fixture
def member(exactlog_broker, exactlog_group, topic):
    """A member that has read one record."""
    with Member(exactlog_broker.bootstrap_servers, exactlog_group, topic) as running:
        yield running


@pytest.fixture
def left_group(run, exactlog_group, topic):
    """A group whose only member read two records and left."""
    run("consume", topic, "-g", exactlog_group, "-n", 2)
    return exactlog_group


def test_groups_are_listed(run, left_group):
    rows = {row["group"]: row for row in run("group", "list").value}

    assert rows[left_group] == {
        "group": left_group,
        "state": "Empty",
        "protocol_type": "consumer",
        "type": "classic",
    }
    assert run("group", "list", "-o", "table").out.splitlines()[0].split() == [
        *["GROUP", "STATE", "PROTOCOL", "TYPE", "TYPE"]
    ]


def test_describe_shows_the_lag(run, left_group, topic):
    described = run("group", "describe", left_group).value

    assert (described["state"], described["protocol"], described["members"], described["offset_lag"]) == (
        "Empty",
        None,
        [],
        1,
    )
    assert described["offsets"] == [
        {
            "topic": topic,
            "partition": 0,
            "committed_offset": 2,
            "last_stable_offset": 3,
            "end_offset": 3,
            "offset_lag": 1,
            "unread": 1,
            "unread_is_exact": True,
            "member_id": None,
            "metadata": "",
        }
    ]


def test_describe_shows_a_processors_metadata_only_as_json(run, exactlog_broker, exactlog_group, topic):
    address = exactlog_broker.bootstrap_servers
    Processor(address, group=exactlog_group, topics=topic, handle=lambda _record, _txn: None).run(follow=False)

    assert run("group", "describe", exactlog_group, "-o", "table").out.split()[-1] == "(processor)"
    assert run("group", "describe", exactlog_group).value["offsets"][0]["metadata"].startswith("exactlog.processor/2 ")


def test_describe_shows_other_metadata_as_its_program_wrote_it(run, exactlog_broker, exactlog_group, topic):
    settings = {"bootstrap.servers": exactlog_broker.bootstrap_servers, "group.id": exactlog_group}
    with closing(Consumer(settings)) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, 1, "batch-7")], asynchronous=False)

    assert run("group", "describe", exactlog_group, "-o", "table").out.split()[-1] == "batch-7"


def lags(run, group):
    described = run("group", "describe", group).value
    return [described[name] for name in ("offset_lag", "unread", "unread_is_exact")]


def test_unread_excludes_markers_and_aborted_and_deleted_records(run, left_group, topic):
    run("produce", topic, "--txn", topic, "--batch", 2, "--abort-after", 3, stdin=b"d\ne\naborted\n")
    wait_until(lambda: lags(run, left_group) == [6, 3, True])

    run("topic", "trim", topic, "--to", 4, "--yes")

    assert lags(run, left_group) == [6, 1, True]


@pytest.mark.slow
def test_unread_of_a_large_backlog_is_an_upper_bound(run, left_group, topic):
    run("produce", topic, "--txn", topic, stdin=(b"x" * 500_000 + b"\n") * 80)

    wait_until(lambda: lags(run, left_group) == [82, 82, False])


def test_describe_shows_the_members(run, member, exactlog_group, topic):
    described = run("group", "describe", exactlog_group).value

    (living,) = described["members"]
    assert (described["state"], described["protocol"]) == ("Stable", "range")
    assert living["assigned"] == [{"topic": topic, "partition": 0}]
    assert (living["client_id"], living["host"], living["instance_id"]) == ("exactlog", "/127.0.0.1", None)
    (row,) = described["offsets"]
    assert (row["committed_offset"], row["offset_lag"], row["member_id"]) == (None, None, living["member_id"])
    assert described["offset_lag"] is None


def test_group_of_the_consumer_protocol_is_listed_described_and_deleted(run, exactlog_broker, left_group, topic):
    with RawClient(exactlog_broker.port) as raw:
        join(raw, left_group, topic)
        assert {row["group"]: row["type"] for row in run("group", "list").value}[left_group] == "consumer"
        described = run("group", "describe", left_group).value
        beat(raw, left_group, -1)

    assert (described["state"], described["protocol"], described["offset_lag"]) == ("Stable", "uniform", 1)
    assert described["members"][0]["assigned"] == [{"topic": topic, "partition": 0}]
    run("group", "delete", left_group, "--yes")
    assert left_group not in {row["group"] for row in run("group", "list").value}


def test_group_description_prints_as_tables(run, member, exactlog_group, topic):
    head, members, offsets = run("group", "describe", exactlog_group, "-o", "table").out.split("\n\n")

    assert "state            Stable" in head
    assert f"{topic}:0" in members
    assert offsets.splitlines()[1].split()[:2] == [topic, "0"]


def test_offsets_of_a_deleted_topic_have_no_lag(run, left_group, topic, exactlog_broker):
    exactlog_broker.create_topic(f"{topic}-other")
    run("group", "reset-offsets", left_group, f"{topic}-other", "--to", "start")
    run("topic", "delete", f"{topic}-other", "--yes")

    described = run("group", "describe", left_group)

    assert described.code == 0
    lags = {row["topic"]: row["offset_lag"] for row in described.value["offsets"]}
    assert lags.get(f"{topic}-other") is None
    assert lags[topic] == 1


def test_missing_group_is_not_found(run):
    for arguments in (["describe", "nobody"], ["delete", "nobody", "--yes"]):
        ran = run("group", *arguments)
        assert (ran.code, ran.error["code"], ran.error["kafka_error"]) == (3, "not-found", 69)


# --- reset-offsets --------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("place", "offset"), [("start", 0), ("end", 3), ("1", 1), ("99", 3), ("@0", 0)])
def test_reset_sets_offsets_to_a_position(run, left_group, topic, place, offset):
    (row,) = run("group", "reset-offsets", left_group, topic, "--to", place).value

    assert row == {
        "topic": topic,
        "partition": 0,
        "committed_offset": 2,
        "new_offset": offset,
        "end_offset": 3,
        "applied": True,
    }
    assert run("group", "describe", left_group).value["offsets"][0]["committed_offset"] == offset


def test_reset_dry_run_changes_nothing(run, left_group, topic):
    lines = run(
        "group", "reset-offsets", left_group, topic, "--to", "start", "--dry-run", "-o", "table"
    ).out.splitlines()

    assert lines[1].split() == [topic, "0", "2", "0", "3", "no"]
    assert run("group", "describe", left_group).value["offsets"][0]["committed_offset"] == 2


def test_reset_can_select_individual_partitions(run, exactlog_broker, exactlog_group):
    name = f"wide-{uuid.uuid4().hex[:8]}"
    exactlog_broker.create_topic(name, partitions=3)

    run("group", "reset-offsets", exactlog_group, f"{name}:2", f"{name}:0", "--to", "start")

    described = run("group", "describe", exactlog_group).value
    assert [row["partition"] for row in described["offsets"]] == [0, 2]


def test_reset_of_a_group_with_members_is_a_conflict_with_a_hint(run, member, exactlog_group, topic):
    ran = run("group", "reset-offsets", exactlog_group, topic, "--to", "start")

    assert (ran.code, ran.error["kafka_error"], ran.error["retryable"]) == (4, 68, False)
    assert exactlog_group in ran.error["message"]
    assert f"exactlog group describe {exactlog_group}" in ran.error["hint"]


def test_reset_of_a_missing_topic_or_partition_is_not_found(run, left_group, topic):
    assert run("group", "reset-offsets", left_group, f"{topic}:7", "--to", "start").code == 3
    assert run("group", "reset-offsets", left_group, "nowhere", "--to", "start").code == 3


@pytest.mark.parametrize("arguments", [["t:x", "--to", "start"], ["t", "--to", "soon"], ["t"], ["--to", "start"]])
def test_invalid_position_is_a_usage_error(run, arguments):
    assert run("group", "reset-offsets", "g", *arguments).code == 2


# --- delete ---------------------------------------------------------------------------------------------------


def test_deleted_group_is_not_found(run, left_group):
    assert run("group", "delete", left_group, "--yes").value == {"group": left_group, "deleted": True}
    assert run("group", "describe", left_group).code == 3


def test_delete_of_several_groups_continues_after_a_rejection(run, member, exactlog_group, topic):
    first, second = f"{topic}-first", f"{topic}-second"
    for group in (first, second):
        run("group", "reset-offsets", group, topic, "--to", "start")

    ran = run("group", "delete", first, exactlog_group, "nobody", second, first, "--yes")

    results = [(row["group"], row["deleted"], "error" in row) for row in json.loads(ran.out)]
    assert results == [
        (first, True, False),
        (exactlog_group, False, True),
        ("nobody", False, True),
        (second, True, False),
    ]
    assert ran.code == 4
    assert not {first, second} & {row["group"] for row in run("group", "list").value}


def test_delete_requires_yes_and_does_not_prompt(run, left_group):
    ran = run("group", "delete", left_group)

    assert ran.code == 2
    assert "--yes" in ran.error["hint"]
    assert run("group", "describe", left_group).code == 0


def test_delete_of_a_group_with_members_is_a_conflict(run, member, exactlog_group):
    ran = run("group", "delete", exactlog_group, "--yes")

    assert (ran.code, ran.error["kafka_error"]) == (4, 68)
    assert "members" in ran.error["hint"]


# --- consume --------------------------------------------------------------------------------------------------


def values(ran):
    return [row["value"] for row in ran.rows]


def test_consume_with_a_group_resumes_from_its_offsets(run, left_group, topic):
    assert values(run("consume", topic, "-g", left_group)) == ["c"]
    assert values(run("consume", topic, "-g", left_group)) == []
    run("produce", topic, stdin=b"d\n")
    assert values(run("consume", topic, "-g", left_group)) == ["d"]


def test_new_group_starts_at_the_from_position(run, exactlog_group, topic):
    assert values(run("consume", topic, "-g", exactlog_group, "--from", "end")) == []
    run("produce", topic, stdin=b"d\n")
    assert values(run("consume", topic, "-g", exactlog_group, "--from", "start")) == ["d"]


def test_consume_with_a_group_stops_before_the_to_position(run, exactlog_group, topic):
    assert values(run("consume", topic, "-g", exactlog_group, "--to", "2")) == ["a", "b"]
    assert values(run("consume", topic, "-g", exactlog_group, "-o", "jsonl", "-f", "-n", 1)) == ["c"]
    assert run("group", "describe", exactlog_group).value["offset_lag"] == 0


def test_consume_after_a_reset_reads_records_again(run, left_group, topic):
    run("group", "reset-offsets", left_group, topic, "--to", "start")

    assert values(run("consume", topic, "-g", left_group)) == ["a", "b", "c"]


def test_group_with_explicit_partitions_is_a_usage_error(run, left_group, topic):
    ran = run("consume", topic, "-g", left_group, "-p", 0)

    assert ran.code == 2
    assert "-p" in ran.error["hint"]


def test_consume_fails_after_a_trim_of_unread_records_until_the_hint_is_followed(run, topic, exactlog_group):
    consume = ("consume", topic, "-g", exactlog_group)
    run(*consume, "-n", 1)
    run("topic", "trim", topic, "--to", 2, "--yes")

    for _ in range(2):
        ran = run(*consume)
        assert (ran.code, ran.out) == (3, "")
        assert ran.error["code"] == "records-lost"
    assert run(*shlex.split(ran.error["hint"].split("`")[1])[1:]).code == 0
    assert run(*consume, "-o", "raw").out == "c\n"
    assert run("consume", topic, "-g", f"new-{exactlog_group}", "-o", "raw").out == "c\n"


def test_consume_continues_after_a_trim_of_only_a_marker(run, exactlog_topic, exactlog_group):
    consume = ("consume", exactlog_topic, "-g", exactlog_group, "-o", "raw")
    for value in (b"a", b"b"):
        run("produce", exactlog_topic, "--txn", exactlog_group, stdin=value)
    assert run("group", "reset-offsets", exactlog_group, exactlog_topic, "--to", 1).code == 0
    assert run("topic", "trim", exactlog_topic, "--to", 2, "--yes").code == 0

    assert run(*consume).out == "b\n"


def test_share_group_is_configured_described_reset_and_deleted(run, exactlog_broker):
    with RawClient(exactlog_broker.port) as raw:
        worker = ShareMember(raw, raw.create_topic())
        group, topic = worker.group, worker.topic.name
        run("produce", topic, stdin=b"a\nb\nc\nd\n")
        settings = run("group", "config", group, "-c", "share.auto.offset.reset=earliest").value
        assert {"name": "share.auto.offset.reset", "value": "earliest"} in settings
        assert "between 2 and 10" in run("group", "config", group, "-c", "share.delivery.count.limit=1").err
        worker.heartbeat(0)
        worker.fetch()
        worker.acknowledge((0, 0, ACCEPT), (2, 2, ACCEPT))

        assert {"group": group, "state": "Stable", "protocol_type": "share", "type": "share"} in run(
            "group", "list"
        ).value
        described = run("group", "describe", group).value
        assert [each["member_id"] for each in described["members"]] == [worker.member_id]
        assert [(each["committed_offset"], each["unread"]) for each in described["offsets"]] == [(1, 2)]

        worker.heartbeat(-1)
        (reset,) = run("group", "reset-offsets", group, topic, "--to", "start").value
        assert (reset["committed_offset"], reset["new_offset"]) == (1, 0)
        assert worker.progress() == (0, 4)
        assert run("group", "delete", group, "--yes").value["deleted"]
        assert worker.progress() == (-1, -1)


def test_describe_names_the_command_that_removes_the_lag_of_a_topic_that_a_running_group_has_left(
    run, exactlog_broker, left_group, topic
):
    assert "delete-offsets" not in run("group", "describe", left_group).err
    successor = f"{topic}-v2"
    run("produce", successor, stdin=b"a\n")
    run("group", "reset-offsets", left_group, successor, "--to", "start")
    with Member(exactlog_broker.bootstrap_servers, left_group, successor):
        (hint,) = run("group", "describe", left_group).err.splitlines()
        command = shlex.split(hint.partition(": exactlog ")[2])
        assert run(*command).error["code"] == "usage"

        (deleted,) = run(*command, "--yes").value

        assert (deleted["topic"], deleted["partition"], deleted["committed_offset"]) == (topic, 0, 2)
        described = run("group", "describe", left_group)
        assert ([each["topic"] for each in described.value["offsets"]], described.err) == ([successor], "")
        assert run(*command, "--yes").error["code"] == "not-found"
        assert run("group", "delete-offsets", left_group, successor, "--yes").error["kafka_error"] == 86


def test_offsets_of_a_share_group_are_deleted_in_one_topic(run, exactlog_broker, exactlog_group, topic):
    other = f"{topic}-v2"
    run("produce", other, stdin=b"a\n")
    run("group", "config", exactlog_group, "-c", "share.auto.offset.reset=earliest")
    run("group", "reset-offsets", exactlog_group, topic, other, "--to", "1")

    (deleted,) = run("group", "delete-offsets", exactlog_group, topic, "--yes").value

    assert (deleted["topic"], deleted["committed_offset"]) == (topic, 1)
    assert [each["topic"] for each in run("group", "describe", exactlog_group).value["offsets"]] == [other]
