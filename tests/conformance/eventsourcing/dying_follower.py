"""A follower that records events with their upstream position, and kills itself at a chosen step.

Usage: python -m tests.conformance.eventsourcing.dying_follower LAST STEP

It resumes after the last recorded position and continues to LAST. Each position adds one event to each of three
aggregates. While recording LAST, it kills itself at STEP: `before_produce_K`, `before_commit` or `after_commit`.
An embedded log appends directly, which counts as the one produce.
"""

import os
import signal
import sys

from eventsourcing.persistence import InfrastructureFactory, StoredEvent, Tracking

from exactlog.client.wire.transactional_producer import WireTransactionalProducer
from exactlog.node.direct_log import DirectAppend, DirectLog

AGGREGATES = ("a", "b", "c")


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def events_of(position):
    return [StoredEvent(name, position, "happened", str(position).encode()) for name in AGGREGATES]


def die_at(step):
    produce, commit = WireTransactionalProducer.produce, WireTransactionalProducer.commit
    append, wait = DirectLog.append, DirectAppend.wait
    produced = 0

    async def counted_produce(self, *args, **kwargs):
        nonlocal produced
        if step == f"before_produce_{produced}":
            die()
        produced += 1
        return await produce(self, *args, **kwargs)

    async def counted_commit(self):
        if step == "before_commit":
            die()
        await commit(self)
        if step == "after_commit":
            die()

    def counted_append(self, *args):
        if step == "before_produce_0":
            die()
        return append(self, *args)

    async def counted_wait(self):
        if step == "before_commit":
            die()
        assert await wait(self)
        die()

    DirectLog.append, DirectAppend.wait = counted_append, counted_wait
    WireTransactionalProducer.produce = counted_produce
    WireTransactionalProducer.commit = counted_commit


def main():
    last, step = int(sys.argv[1]), sys.argv[2]
    recorder = InfrastructureFactory.construct(dict(os.environ)).process_recorder()
    for position in range((recorder.max_tracking_id("upstream") or 0) + 1, last + 1):
        if position == last:
            die_at(step)
        recorder.insert_events(events_of(position), tracking=Tracking("upstream", position))


if __name__ == "__main__":
    main()
