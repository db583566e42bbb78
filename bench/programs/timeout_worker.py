"""Runs a `Processor` with a delayed topic, and prints its figures as JSON."""

import json
import statistics
import sys
import threading
import time
from typing import Any

from bench.programs.processor_worker import peak_mb
from exactlog.eos import Processor

DELAY_S = 2


def lateness(address: str, orders: str, timeouts: str, count: int) -> dict[str, float]:
    """Set a timeout for each order, and measure how long after its due time each one reaches the handler."""
    late_ms = []

    def handle(record: Any, transaction: Any) -> None:
        if record.topic() == orders:
            transaction.send(timeouts, key=record.key())
            return
        late_ms.append((time.time() - DELAY_S) * 1000 - record.timestamp()[1])
        if len(late_ms) == 1:
            print("ready", flush=True)
        elif len(late_ms) > count:
            processor.stop()

    processor = Processor(address, group=orders, topics=[orders, timeouts], delays_s={timeouts: DELAY_S}, handle=handle)
    processor.run()
    return {"median_ms": statistics.median(late_ms), "earliest_ms": min(late_ms), "latest_ms": max(late_ms)}


def wait(address: str, orders: str, timeouts: str, seconds: int) -> dict[str, float]:
    """Handle one order, and then measure the cost of timeouts that are not due."""
    figures: dict[str, float] = {}

    def measure() -> None:
        time.sleep(seconds / 2)  # the queues fill
        began = time.process_time()
        time.sleep(seconds)
        figures.update(core_percent=100 * (time.process_time() - began) / seconds, peak_mb=peak_mb())
        processor.stop()

    def handle(_record: object, _transaction: object) -> None:
        threading.Thread(target=measure).start()

    processor = Processor(address, group=orders, topics=[orders, timeouts], delays_s={timeouts: 86_400}, handle=handle)
    processor.run()
    return figures


if __name__ == "__main__":
    work, address, orders, timeouts, amount = sys.argv[1:]
    print(json.dumps({"lateness": lateness, "wait": wait}[work](address, orders, timeouts, int(amount))))
