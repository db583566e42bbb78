"""A broker whose wall clock a test sets, and reads as of a time."""

import time

from exactlog.log import open_partition
from exactlog.node.node import Node
from exactlog.testing import Broker

START_MS = 1_700_000_000_000
MODES = {
    "journal": {"flush.mode": "commit", "commit.engine": "journal"},
    "files": {"flush.mode": "commit", "commit.engine": "files"},
    "interval": {"flush.mode": "interval"},
    "none": {"flush.mode": "none"},
}


class SetClock:
    """The wall clock moves only when `time_ms` is set. Timers run in real time."""

    def __init__(self):
        self.time_ms = START_MS

    def now_ms(self):
        return self.time_ms

    def monotonic_ms(self):
        return time.monotonic_ns() // 10**6


def broker_on(clock, root, config):
    return Broker(data_dir=root, config=config, make_node=lambda settings, _: Node(settings, clock=clock))


def values_at(root, topic, time_ms):
    with open_partition(root / f"topic={topic}-part=0", read_only=True) as partition:
        return [record.value for record in partition.read(as_of_timestamp=time_ms)]
