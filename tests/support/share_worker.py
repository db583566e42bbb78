"""A share consumer that accepts the records of one partition until it is killed. Arguments: address, group, topic.

For each record it prints `got OFFSET DELIVERY_COUNT`, then `done OFFSET 0`, and `confirmed OFFSET 0` if the commit
succeeds.
"""

import os
import sys
import time

from confluent_kafka import AcknowledgeType, ShareConsumer


def report(event, message, count=0):
    os.write(1, f"{event} {message.offset()} {count}\n".encode())


def work(address, group, topic):
    settings = {"share.acknowledgement.mode": "explicit", "max.poll.records": 3, "reconnect.backoff.max.ms": 500}
    consumer = ShareConsumer({"bootstrap.servers": address, "group.id": group, **settings})
    consumer.subscribe([topic])
    while True:
        messages = consumer.poll(0.2)
        for message in messages:
            report("got", message, message.delivery_count())
        time.sleep(0.05)
        for message in messages:
            report("done", message)
            consumer.acknowledge(message, AcknowledgeType.ACCEPT)
        errors = consumer.commit_sync(5)
        if errors and not any(errors.values()):
            for message in messages:
                report("confirmed", message)


if __name__ == "__main__":
    work(*sys.argv[1:])
