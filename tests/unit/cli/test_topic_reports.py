"""`topic alter` and `topic trim` report the disk space that they free, and the groups that lose unread records."""

import asyncio
import json
import re
import shlex
from pathlib import Path

import pytest
from confluent_kafka import Producer

from exactlog.cli.main import main
from exactlog.client import NewRecord, TopicPartition, connect
from exactlog.client.wire import client as wire_client
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.errors import UnavailableError
from exactlog.core.text.quantities import format_size
from exactlog.testing import Broker
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with
from tests.support.waiting import wait_until

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


class Clicks:
    """The topic `clicks` on a broker."""

    def __init__(self, broker, capsys):
        self.broker, self._capsys = broker, capsys

    def call(self, work):
        async def run():
            async with connect(self.broker.bootstrap_servers) as client:
                return await work(client)

        return asyncio.run(run())

    def write(self, *ages_days, partition=0):
        now_ms = self.broker.clock.now_ms()
        for days in ages_days:
            records = [NewRecord(bytes(10_000), key=b"k", timestamp_ms=now_ms - int(days * DAY_MS))]
            self.call(lambda client, records=records: client.produce("clicks", records, partition=partition))

    def commit(self, group, offset, topic="clicks"):
        self.call(lambda client: client.commit_offsets(group, {TopicPartition(topic, 0): offset}))

    def run(self, command, code=0):
        """Run a `topic` command, and return its standard error."""
        verb, *rest = shlex.split(command)
        assert main(["topic", verb, "clicks", *rest, "-b", self.broker.bootstrap_servers]) == code
        self.out, error = self._capsys.readouterr()
        return error

    def sizes(self):
        return [path.stat().st_size for path in sorted(Path(self.broker.data_dir).glob("topic=clicks-*/*.log"))]

    def count(self):
        return len(self.broker.records("clicks"))


@pytest.fixture
def clicks(tmp_path, capsys, clean_environment):
    with Broker(tmp_path, config={"flush.mode": "none"}) as broker:
        yield Clicks(broker, capsys)


@pytest.fixture
def month(clicks):
    """Three segments of two records each. The last one is half a day old."""
    clicks.write(30, 29, 20, 19, 3, 0.5)
    return clicks


def losses(report):
    return [line for line in report.splitlines() if line.startswith("Group ")]


def test_alter_reports_the_space_that_retention_then_frees(month):
    sizes = month.sizes()

    report = month.run("alter -c retention.ms=10d")

    assert f"frees {format_size(sum(sizes[:2]))} of the {format_size(sum(sizes))} of topic clicks within 6m." in report
    assert re.search(rf"frees the next {format_size(sizes[2])} in about 9d12h\.", report)
    assert "trim" not in report
    assert json.loads(month.out)["configs"] == {"retention.ms": str(10 * DAY_MS)}
    month.broker.clock.advance_ms(300_000)
    wait_until(lambda: month.count() == 2)
    month.broker.clock.advance_ms(60_000)
    wait_until(lambda: month.sizes() == sizes[2:])


def test_alter_names_only_the_groups_that_lose_unread_records(month):
    month.broker.create_topic("other")
    for group, offset in {"slow": 1, "late": 5, "done": 6, "exactlog-sink-job": 0}.items():
        month.commit(group, offset)
    month.commit("elsewhere", 0, "other")
    condition = "if it does not catch up before their segment is deleted."

    assert losses(month.run("alter -c retention.ms=10d --dry-run")) == ["Group slow loses 3 unread records."]
    assert losses(month.run("alter -c retention.ms=1d --dry-run")) == [
        f"Group late loses 1 unread record {condition}",
        f"Group slow loses 3 unread records, and another 2 unread records {condition}",
    ]


def test_dry_run_of_alter_changes_nothing_and_rejects_what_the_change_would(month):
    month.run("alter -p 2 -c retention.ms=1d --dry-run")
    assert json.loads(month.out)["dry_run"] is True

    described = month.call(lambda client: client.describe_topic("clicks"))
    assert (len(described.partitions), [each.name for each in described.configs if not each.is_default]) == (1, [])
    assert "INVALID_CONFIG" in json.loads(month.run("alter -c retention.ms=soon --dry-run", code=1))["error"]["message"]
    month.run("alter -p 1 --dry-run", code=2)


@pytest.mark.parametrize("command", ["alter -c retention.ms=1d", "alter -c retention.bytes=1000", "trim --to 1 --yes"])
def test_change_that_frees_nothing_names_a_trim_that_does(clicks, command):
    clicks.broker.create_topic("clicks", partitions=2, config={"file.delete.delay.ms": 0})
    for partition in (0, 1):
        clicks.write(3, 0.5, partition=partition)
    stored = format_size(sum(clicks.sizes()))

    report = clicks.run(command)

    assert f"frees none of the {stored}" in report
    trim = re.search(rf"frees {stored} now: `exactlog topic trim clicks (.*)`", report)[1]
    assert "That trim deletes unread records too. Add `--dry-run`" in report
    clicks.run(f"trim {trim} --yes")
    wait_until(lambda: clicks.sizes() == [])


def test_size_retention_reports_the_segments_above_its_limit(month):
    month.commit("slow", 0)

    report = month.run("alter -c retention.bytes=30000")

    assert f"frees {format_size(month.sizes()[0])} of" in report
    assert losses(report)[0].startswith("Group slow loses 2 unread records, and another 2 ")


@pytest.mark.parametrize(("flag", "remaining"), [("--dry-run", 6), ("--yes", 3)])
def test_trim_reports_whole_segments_and_unread_records(month, flag, remaining):
    month.commit("slow", 1)
    month.commit("fast", 3)
    sizes = month.sizes()

    report = month.run(f"trim --to 3 {flag}")

    assert (
        f"The trim frees {format_size(sizes[0])} of the {format_size(sum(sizes))} of topic clicks within 1m." in report
    )
    assert f"frees {format_size(sum(sizes[:2]))} now: `exactlog topic trim clicks --to @" in report
    assert losses(report) == ["Group slow loses 2 unread records."]
    assert month.count() == remaining


def test_trim_of_one_partition_suggests_no_trim_of_the_others(clicks):
    clicks.broker.create_topic("clicks", partitions=2)
    clicks.write(3, 2, partition=1)

    assert " -p 1`\n" in clicks.run("trim -p 1 --to 1 --dry-run")


def test_markers_are_not_unread_records_and_an_open_transaction_does_not_block_the_report(clicks):
    producer = Producer({**clicks.broker.client_config(), "transactional.id": "shop"})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("clicks", b"a")
    producer.commit_transaction(60)
    clicks.commit("done", 1)
    assert clicks.count() == 1
    assert losses(clicks.run("trim --to end --dry-run")) == []

    producer.begin_transaction()
    producer.produce("clicks", b"b")
    producer.flush(60)
    assert losses(clicks.run("trim --to end --dry-run")) == ["Group done loses up to 2 unread records."]
    producer.abort_transaction(60)


def test_share_group_is_named(month):
    month.call(lambda client: client.alter_share_offsets("workers", {TopicPartition("clicks", 0): 1}))

    assert losses(month.run("trim --to 3 --dry-run")) == ["Group workers loses up to 2 unread records."]


def test_retention_without_an_effect_says_so(month):
    assert "has no effect" in month.run("alter -c cleanup.policy=compact -c retention.ms=1d --dry-run")
    assert "keeps all its records" in month.run("alter -c retention.ms=-1")
    assert month.run("alter -c max.message.bytes=5000") == ""


def test_unset_retention_reports_the_default_of_the_broker(tmp_path, capsys):
    with Broker(tmp_path, config={"retention.ms": 10 * DAY_MS}) as broker:
        clicks = Clicks(broker, capsys)
        broker.create_topic("clicks", config={"retention.ms": -1})
        clicks.write(30, 0)
        clicks.commit("slow", 0)

        assert losses(clicks.run("alter -c retention.ms=")) == ["Group slow loses 1 unread record."]


def test_timestamps_in_seconds_are_not_reported_as_expired(clicks):
    record = NewRecord(b"a", timestamp_ms=clicks.broker.clock.now_ms() // 1000)
    clicks.call(lambda client: client.produce("clicks", [record]))

    assert "frees none" in clicks.run("alter -c retention.ms=1d")


@pytest.mark.parametrize(
    ("denied", "expected"),
    [
        ([(Operation.READ, ResourceType.TOPIC)], "Group slow loses up to 1 unread record."),
        ([(Operation.DESCRIBE, ResourceType.GROUP)], "The effect on group slow is unknown"),
        (
            [(Operation.DESCRIBE, ResourceType.GROUP), (Operation.DESCRIBE, ResourceType.CLUSTER)],
            "any group that you may not describe is unknown",
        ),
        ([(Operation.DESCRIBE, ResourceType.CLUSTER)], "The retention frees 9.8 KiB"),
        ([(Operation.DESCRIBE, ResourceType.TOPIC)], "disk space and groups is unknown"),
    ],
)
def test_missing_permission_makes_a_fact_unknown_and_never_fails_the_change(capsys, denied, expected):
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker:
        clicks = Clicks(broker, capsys)
        clicks.write(30, 0)
        clicks.commit("slow", 0)
        for rule in denied:
            authorizer.deny(*rule)

        assert expected in clicks.run("alter -c retention.ms=10d")

        authorizer.allow_everything()
        configs = clicks.call(lambda client: client.describe_topic("clicks")).configs
        assert [each.name for each in configs if not each.is_default] == ["retention.ms"]


def test_segments_of_a_hidden_topic_are_not_listed(capsys):
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker:
        clicks = Clicks(broker, capsys)
        clicks.write(0)

        async def list_twice(client):
            before, _ = await client.describe_segments("clicks")
            authorizer.deny(Operation.DESCRIBE, ResourceType.TOPIC)
            return before, (await client.describe_segments("clicks"))[0]

        before, after = clicks.call(list_twice)
        assert (before.partitions[0].end_offsets, after) == ((1,), None)


def test_broker_that_lists_no_segments_still_gets_its_groups_named(month, monkeypatch):
    async def list_none(*_):
        return None, True

    monkeypatch.setattr(wire_client, "describe_segments", list_none)
    month.commit("slow", 1)

    report = month.run("alter -c retention.ms=10d")

    assert "The freed disk space is unknown" in report
    assert losses(report)[0].startswith("Group slow loses 3 unread records if")
    assert "retention.bytes on groups is unknown" in month.run("alter -c retention.bytes=1000000")


def test_unavailable_coordinator_does_not_fail_a_trim(month, monkeypatch):
    async def fail(_):
        raise UnavailableError("no coordinator")

    monkeypatch.setattr(wire_client.WireGroupAdmin, "list_groups", fail)

    assert "The effect on groups is unknown: no coordinator." in month.run("trim --to 2 --yes")
    assert month.count() == 4
