"""A member process of the demo's consumer group. It may be killed at any moment.

Started by `demo.group_reading`. It joins the group, reports its assignment, and waits for a line on standard input. It
then logs each record to a file before committing the record's offset. It runs until SIGTERM.
"""

import argparse
import json
import select
import signal
import struct
import sys
import zlib
from pathlib import Path
from typing import Any, Final

from confluent_kafka import Consumer, Message, TopicPartition

RECORDS_PER_POLL: Final = 2_000
POLL_SECONDS: Final = 0.1
SESSION_TIMEOUT_MS: Final = 6_000
"""The smallest value that a broker allows by default. A killed member is detected after this time."""

ENTRY: Final = struct.Struct(">iqI")
"""The entry logged for each record: partition, offset and CRC-32 of the value."""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address")
    parser.add_argument("topic")
    parser.add_argument("group")
    parser.add_argument("read_log", type=Path)
    arguments = parser.parse_args()
    is_running = True

    def stop(*_: object) -> None:
        nonlocal is_running
        is_running = False

    signal.signal(signal.SIGTERM, stop)
    member = Member(arguments.address, arguments.topic, arguments.group)
    with arguments.read_log.open("wb", buffering=0) as read_log:
        while is_running:
            messages = member.read()
            read_log.write(b"".join(map(entry_of, messages)))
            member.commit(messages)
    member.close()
    return 0


class Member:
    """A consumer that stays paused until a line arrives on standard input."""

    def __init__(self, address: str, topic: str, group: str) -> None:
        self._topic = topic
        self._is_started = False
        self._consumer = Consumer(
            {
                "bootstrap.servers": address,
                "group.id": group,
                "session.timeout.ms": SESSION_TIMEOUT_MS,
                "heartbeat.interval.ms": 500,
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "log_level": 0,
                "error_cb": lambda _error: None,
            }
        )
        self._consumer.subscribe([topic], on_assign=self._on_assign)

    def read(self) -> list[Message]:
        """Return the records that have arrived."""
        if not self._is_started and select.select([sys.stdin], [], [], 0)[0]:
            self._is_started = True
            self._consumer.resume(self._consumer.assignment())
        messages = self._consumer.consume(RECORDS_PER_POLL, timeout=POLL_SECONDS)
        return [message for message in messages if message.error() is None]

    def commit(self, messages: list[Message]) -> None:
        """Commit the offsets of records that have been logged."""
        if messages:
            ends: dict[Any, Any] = {message.partition(): message.offset() for message in messages}
            offsets = [TopicPartition(self._topic, partition, offset + 1) for partition, offset in ends.items()]
            self._consumer.commit(offsets=offsets, asynchronous=False)

    def close(self) -> None:
        """Leave the group."""
        self._consumer.close()

    def _on_assign(self, consumer: Consumer, parts: list[TopicPartition]) -> None:
        consumer.assign(parts)
        if self._is_started:
            consumer.resume(parts)  # it may still be paused from an earlier assignment
        else:
            consumer.pause(parts)
        print(json.dumps({"assigned": sorted(part.partition for part in parts)}), flush=True)


def entry_of(message: Message) -> bytes:
    """Return the entry that identifies a record."""
    facts: Any = (message.partition(), message.offset(), zlib.crc32(message.value() or b""))
    return ENTRY.pack(*facts)


if __name__ == "__main__":
    sys.exit(main())
