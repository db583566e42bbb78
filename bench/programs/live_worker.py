"""Bills single orders as they arrive, with `Processor` or by hand, and prints the median time to an invoice as JSON."""

import json
import statistics
import sys
import time
from contextlib import closing
from threading import Thread
from typing import Any, Final

from confluent_kafka import Consumer, Producer, TopicPartition

from bench.programs.processor_worker import TIMEOUT_S, Job, Order, by_hand
from exactlog.eos import Processor

_ORDER: Final = json.dumps({"item": "tea", "count": 3, "price": 250})
_PAUSE_S: Final = 0.15
"""The worker is idle before each order."""


def with_processor(kafka: dict[str, Any], source: str, target: str, count: int) -> None:
    def bill(order: Order, transaction: Any) -> None:
        transaction.send(target, {"item": order.item, "cents": order.count * order.price})
        if transaction.record.offset() == count - 1:
            processor.stop()

    processor = Processor(kafka, group=target, topics=[source], handle=bill)
    processor.run()


def with_loop(kafka: dict[str, Any], source: str, target: str, count: int) -> None:
    by_hand(Job(kafka, source, target, count), commit_records=1)


def main() -> None:
    side, address, source, target, count = sys.argv[1:]
    kafka: dict[str, Any] = {"bootstrap.servers": address, "log_level": 0}
    work = with_processor if side == "processor" else with_loop
    worker = Thread(target=work, args=(kafka, source, target, int(count)), daemon=True)
    worker.start()
    producer, latencies_ms = Producer(kafka | {"linger.ms": 0}), []
    with closing(Consumer(kafka | {"group.id": f"{target}-reader", "enable.auto.commit": False})) as reader:
        reader.assign([TopicPartition(target, 0, 0)])
        for _ in range(int(count)):
            time.sleep(_PAUSE_S)
            began = time.perf_counter()
            producer.produce(source, _ORDER)
            if (received := reader.poll(TIMEOUT_S)) is None or received.error():
                sys.exit("an order has no invoice")
            latencies_ms.append((time.perf_counter() - began) * 1000)
    worker.join()
    print(json.dumps({"value": statistics.median(latencies_ms)}))


if __name__ == "__main__":
    main()
