"""Runs jobs until it is killed. Arguments: address, group, topic, and a file that marks the bugs as fixed.

A job is `KIND NUMBER`. A `slow` one takes 100 ms. Until the file exists, an `invalid` one is rejected, a `failing` one
is released, and a `fatal` one ends the process. The worker prints `done NUMBER` before it accepts a job.
"""

import os
import sys
import time
from pathlib import Path

from confluent_kafka import AcknowledgeType, ShareConsumer

FAILURES = {"invalid": AcknowledgeType.REJECT, "failing": AcknowledgeType.RELEASE}


def run(job, fixed):
    kind, number = job.value().decode().split()
    if kind == "slow":
        time.sleep(0.1)
    elif kind != "quick" and not fixed.exists():
        if kind == "fatal":
            os._exit(1)
        return FAILURES[kind]
    os.write(1, f"done {number}\n".encode())
    return AcknowledgeType.ACCEPT


def work(address, group, topic, fixed):
    settings = {"share.acknowledgement.mode": "explicit", "max.poll.records": 10, "reconnect.backoff.max.ms": 500}
    consumer = ShareConsumer({"bootstrap.servers": address, "group.id": group, **settings})
    consumer.subscribe([topic])
    while True:
        for job in consumer.poll(0.2):
            consumer.acknowledge(job, run(job, Path(fixed)))
        consumer.commit_sync(5)


if __name__ == "__main__":
    work(*sys.argv[1:])
