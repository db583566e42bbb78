"""Two members of a consumer group read the flights. One is killed, and the other resumes from its offsets."""

import time
import zlib
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, NamedTuple

from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient

from demo.exchange import CLIENT_SECONDS_MAX, PARTITIONS, SILENT, TOPIC
from demo.flight_table import Flight
from demo.group_member import ENTRY
from demo.served_broker import ServedBroker
from demo.story import DemoFailedError, Story
from demo.waiting import wait_until
from exactlog.demo.child_program import ChildProgram

GROUP: Final = "flight-readers"
KILL_AFTER: Final = 0.3
"""The fraction of the records that is committed before one member is killed."""

CLIENTS_MAX: Final = 3
"""How many clients in turn try to fetch the group's offsets."""


class GroupReading(NamedTuple):
    """The results of the consumer group step."""

    records: int
    read_again: int
    away_seconds: float


class GroupMember(ChildProgram):
    """A member process and its latest assignment."""

    def __init__(self, address: str, read_log: Path) -> None:
        self.read_log = read_log
        self.assigned: list[int] = []
        super().__init__("demo.group_member", [address, TOPIC, GROUP, str(read_log)], log=read_log.with_suffix(".log"))

    def start_reading(self) -> None:
        self.send_line("go")

    def on_report(self, reported: dict[str, Any]) -> None:
        """Record the new assignment."""
        self.assigned = reported["assigned"]


def read_as_group(
    story: Story, broker: ServedBroker, partitions: Sequence[Sequence[Flight]], *, folder: Path
) -> GroupReading:
    """Read all partitions with a group of two, and kill one member partway.

    Raises:
        DemoFailedError: a record was missed or was wrong, or the group makes no progress.
    """
    total = sum(map(len, partitions))
    with ExitStack() as stack:
        members = [GroupMember(broker.address, folder / f"member-{number}") for number in (1, 2)]
        for member in members:
            stack.callback(member.stop)
        wait_until(
            lambda: all(len(member.assigned) == PARTITIONS // 2 for member in members),
            "both members to join",
            needs=members,
        )
        shares = " and ".join(f"partitions {', '.join(map(str, member.assigned))}" for member in members)
        story.detail(f"group {GROUP}: {shares}")
        for member in members:
            member.start_reading()
        progress = story.progress("committed by the group", total=total)
        committed = Committed(broker.address, GROUP)
        wait_until(
            lambda: committed.count() >= KILL_AFTER * total,
            "the group to commit",
            lambda: progress.reached(committed.last),
            needs=members,
        )
        members[0].kill()
        killed_at = time.monotonic()
        story.detail(f"kill -9 of the first member with {committed.count():,} of {total:,} records committed")
        wait_until(lambda: len(members[1].assigned) == PARTITIONS, "the other member to take over", needs=members[1:])
        away_seconds = time.monotonic() - killed_at
        story.detail(f"the other member has all {PARTITIONS} partitions {away_seconds:.1f} s later")
        wait_until(
            lambda: committed.count() == total,
            "the group to finish",
            lambda: progress.reached(committed.last),
            needs=members[1:],
        )
        progress.done(total)
    return _compare(partitions, [member.read_log for member in members], away_seconds=away_seconds)


class Committed:
    """Fetches a group's committed offsets with an admin client."""

    def __init__(self, address: str, group: str) -> None:
        self._group = group
        self._address = address
        self._admin = self._connect()
        self.last = 0

    def count(self) -> int:
        """Return the sum of the group's committed offsets.

        librdkafka can hang after the coordinator restarts (librdkafka issue 5511), so a timeout retries with a new
        client.

        Raises:
            DemoFailedError: every client timed out.
        """
        wanted = ConsumerGroupTopicPartitions(
            self._group, [TopicPartition(TOPIC, index) for index in range(PARTITIONS)]
        )
        for _ in range(CLIENTS_MAX):
            pending = self._admin.list_consumer_group_offsets([wanted])[self._group]
            try:
                response = pending.result(CLIENT_SECONDS_MAX / CLIENTS_MAX)
            except TimeoutError:
                self._admin = self._connect()
                continue
            self.last = sum(max(0, part.offset) for part in response.topic_partitions or ())
            return self.last
        raise DemoFailedError(f"could not fetch the offsets of group {self._group} within {CLIENT_SECONDS_MAX} s")

    def _connect(self) -> AdminClient:
        return AdminClient({"bootstrap.servers": self._address} | SILENT)


def _compare(partitions: Sequence[Sequence[Flight]], read_log: Sequence[Path], *, away_seconds: float) -> GroupReading:
    read: set[tuple[int, int]] = set()
    count = 0
    for path in read_log:
        content = path.read_bytes()
        whole = content[: len(content) // ENTRY.size * ENTRY.size]  # the kill may have truncated the last entry
        for partition, offset, checksum in ENTRY.iter_unpack(whole):
            if zlib.crc32(partitions[partition][offset].value) != checksum:
                raise DemoFailedError(f"the group read a wrong record at offset {offset} of partition {partition}")
            read.add((partition, offset))
            count += 1
    missing = sum(map(len, partitions)) - len(read)
    if missing:
        raise DemoFailedError(f"the group missed {missing:,} records")
    return GroupReading(len(read), count - len(read), away_seconds)
