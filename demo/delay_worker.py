"""A worker process that sums flight delays by carrier, exactly once, and may be killed at any moment.

Started by `demo.exactly_once`. Each transaction commits the sums together with the input offsets, and is reported as a
JSON line. The worker runs until SIGTERM. With --hold-at N it stops just before committing its Nth transaction.
"""

import argparse
import json
import signal
import sys
import threading
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from confluent_kafka import Consumer, Producer

from demo.exchange import SILENT
from exactlog.eos import SyncTransaction, transaction_sync

INSTANCE: Final = "delay-worker"
"""Both the static group member id and the transactional id, so that a new worker replaces the previous one."""

POLL_SECONDS: Final = 0.2
STEP_MS: Final = 8_000
RETRIES: Final = 20
NO_HOLD: Final = -1


class _Delay(msgspec.Struct):
    """The two fields that the sums need. Decoding only these is much faster than decoding a whole flight."""

    carrier: str
    arr_delay: int | None


_decode_delay: Final = msgspec.json.Decoder(_Delay).decode


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address")
    parser.add_argument("source")
    parser.add_argument("target")
    parser.add_argument("group")
    parser.add_argument("--batch", type=int, required=True, help="maximum flights per transaction")
    parser.add_argument("--hold-at", type=int, default=NO_HOLD)
    arguments = parser.parse_args()
    is_running = True

    def stop(*_: object) -> None:
        nonlocal is_running
        is_running = False

    signal.signal(signal.SIGTERM, stop)
    worker = Worker(arguments)
    while is_running:
        worker.run_transaction()
    worker.close()
    return 0


class Worker:
    """Reads flights from one topic and writes their sums to another."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self._target = arguments.target
        self._batch = arguments.batch
        self._transactions_before_hold = arguments.hold_at
        common = {"bootstrap.servers": arguments.address} | SILENT
        self._consumer = Consumer(
            common
            | {
                "group.id": arguments.group,
                "group.instance.id": INSTANCE,
                "isolation.level": "read_committed",
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
            }
        )
        self._consumer.subscribe([arguments.source])
        own = {"transactional.id": INSTANCE, "metadata.recovery.strategy": "none", "partitioner": "murmur2_random"}
        self._producer = Producer(common | own)
        self._transaction = transaction_sync(self._producer, self._consumer, timeout_ms=STEP_MS, retries=RETRIES)

    def run_transaction(self) -> None:
        """Process the flights that have arrived, up to a limit, in one transaction."""
        count = self._transaction.run(self._sum_up)
        if count:
            print(json.dumps({"committed": count}), flush=True)

    def close(self) -> None:
        """Leave the group."""
        self._consumer.close()

    def _sum_up(self, txn: SyncTransaction) -> int:
        messages: list[Any] = [each for each in self._consumer.consume(self._batch, POLL_SECONDS) if not each.error()]
        txn.use_offsets({(message.topic(), message.partition()): message.offset() + 1 for message in messages})
        values = [message.value() or b"" for message in messages]
        for carrier, sums in delays_by_carrier(values).items():
            txn.send(self._target, json.dumps(sums).encode(), key=carrier.encode())
        if values:
            self._transactions_before_hold -= 1
            if not self._transactions_before_hold:
                self._producer.flush()
                print(json.dumps({"held": len(values)}), flush=True)
                threading.Event().wait()
        return len(values)


def delays_by_carrier(values: Iterable[bytes]) -> dict[str, dict[str, int]]:
    """Return, per carrier, the number of flights, the number with a known arrival delay, and the total delay."""
    found: dict[str, dict[str, int]] = {}
    for value in values:
        flight = _decode_delay(value)
        sums = found.setdefault(flight.carrier, {"flights": 0, "arrived": 0, "minutes": 0})
        sums["flights"] += 1
        if flight.arr_delay is not None:
            sums["arrived"] += 1
            sums["minutes"] += flight.arr_delay
    return found


if __name__ == "__main__":
    sys.exit(main())
