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

from exactlog.client.direct_appends import DirectlyAppended
from exactlog.client.wire.transactional_producer import WireTransactionalProducer
from exactlog.node.direct_log import DirectLog, EmbeddedDirectWriter

AGGREGATES = ("a", "b", "c")


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def events_of(position):
    return [StoredEvent(name, position, "happened", str(position).encode()) for name in AGGREGATES]


def die_in_transaction(step):
    produce, commit = WireTransactionalProducer.produce, WireTransactionalProducer.commit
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

    WireTransactionalProducer.produce = counted_produce
    WireTransactionalProducer.commit = counted_commit


def die_in_direct_append(step):
    start, settle = DirectLog.start, EmbeddedDirectWriter.settle

    def dying_start(self, *args):
        if step == "before_produce_0":
            die()
        return start(self, *args)

    async def dying_settle(self):
        if step == "before_commit" or isinstance(result := await settle(self), DirectlyAppended):
            die()
        return result

    DirectLog.start, EmbeddedDirectWriter.settle = dying_start, dying_settle


def main():
    last, step = int(sys.argv[1]), sys.argv[2]
    recorder = InfrastructureFactory.construct(dict(os.environ)).process_recorder()
    for position in range((recorder.max_tracking_id("upstream") or 0) + 1, last + 1):
        if position == last:
            die_in_transaction(step)
            die_in_direct_append(step)
        recorder.insert_events(events_of(position), tracking=Tracking("upstream", position))


if __name__ == "__main__":
    main()
