"""Prints the dead letters of a Processor and of a share group as JSON. Run it in a checkout of a release."""

import json
import sys

from exactlog.eos import Processor
from exactlog.testing import Broker
from tests.support.job_queues import COPY, JobQueue
from tests.support.raw_client import RawClient


def fail(order, transaction):
    raise ValueError("no price")


def write_letters(broker, raw):
    broker.produce("orders", "tea", key="a", headers={"trace": "7"})
    broker.produce("orders", None)
    options = {"group": "billing", "topics": ["orders"], "retries": 0, "dead_letter_topic": "orders.failed"}
    Processor(broker.client_config(), handle=fail, **options).run(follow=False)
    queue = JobQueue(broker, raw, topic=raw.create_topic("jobs", retention_ms=-1))
    queue.fail(b"copied")
    queue.configure({COPY: "false"})
    queue.fail(b"not copied")
    return {
        "processor": [(each.key, each.value, each.headers) for each in broker.records("orders.failed")],
        "share_group": [(each.key, each.value, each.headers) for each in queue.letters()],
        "topic_id": str(queue.topic.topic_id),
    }


if __name__ == "__main__":
    with Broker() as broker, RawClient(broker.port) as raw:
        sys.stdout.write(json.dumps(write_letters(broker, raw), default=bytes.decode) + "\n")
