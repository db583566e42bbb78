"""Writes a topic's history from several processes, and keeps its model."""

from itertools import count

from exactlog.core.journal.event_journal_format import decode_action
from exactlog.errors import Conflict, OutcomeUnknownError
from exactlog.journal import ANY, NO_STREAM, Envelope
from tests.simulation.feeds.model import PartitionModel

TAG = "tagged"
_CALLS_PER_WRITER = 20


class History:
    """The writers of a topic. The text of an event starts with its tag.

    Attributes:
        acknowledged_ends: for each partition, the offset before which a read that starts now must see every action.
        last_written: the result of the last acknowledged write.
        checks: the functions to call once the models are complete.
    """

    def __init__(self, topic, processes):
        self.topic = topic
        self.models = [PartitionModel(each) for each in topic.partitions]
        self.acknowledged_ends = [0] * len(self.models)
        self.last_written = None
        self.checks = []
        self._world = world = topic.world
        self._processes = processes
        self._numbers = count()
        self._acknowledged = {}
        self._rejected = set()
        self._journal_count = world.pick(2, 5, 12)
        self._operations = [self._append] * 8
        for operation in (self._transact, self._delete, self._purge):
            self._operations += [operation] * world.pick(0, 1, 3)

    def any_process(self):
        return self._world.pick(*self._processes)

    async def write(self):
        # A trim can remove the evidence of a write's outcome. The workload of commands checks that claim.
        allowed = (Conflict, OutcomeUnknownError) if self.topic.has_trims else Conflict
        for _ in range(_CALLS_PER_WRITER):
            operation = self._world.pick(*self._operations)
            await self.topic.call(operation.__name__[1:], operation(self.any_process()), allowed=allowed)
            await self.topic.wait(0.01, 0.2)

    async def extend_model(self, partition, end):
        model = self.models[partition]
        if end > model.end:
            for record in await self.topic.committed(model.topic_partition, model.end, end):
                model.apply(decode_action(model.topic_partition, record))
            model.end = end

    async def check(self):
        """Complete the models, compare them with the writers' results, and then run the readers' checks."""
        for partition, end in enumerate(await self.topic.ends()):
            await self.extend_model(partition, end)
        events = [entry for model in self.models for entry in model.entries if entry.seq_nr]
        stored = {event.text: (event.offset, event.seq_nr) for event in events}
        lost = self._acknowledged.items() - stored.items()
        self._world.check(not lost, "an acknowledged event is lost", lost)
        self._world.check(len(stored) == len(events), "an event is stored twice", events)
        self._world.check(self._rejected.isdisjoint(stored), "a rejected event is stored", self._rejected & set(stored))
        for check in self.checks:
            check()

    async def _append(self, journals):
        journal, events = self._journal(journals), self._events()
        try:
            self._note(await journal.append(events, await self._expectation(journal)), events)
        except Conflict:
            self._rejected.update(each.event for each in events)
            raise

    async def _transact(self, journals):
        writes = [(self._journal(journals), self._events()) for _ in range(2)]
        try:
            async with journals.transaction() as transaction:
                pending = [
                    transaction.append(journal, events, await self._expectation(journal)) for journal, events in writes
                ]
        except Conflict:
            self._rejected.update(each.event for _, events in writes for each in events)
            raise
        for append, (_, events) in zip(pending, writes, strict=True):
            self._note(append.appended, events)

    async def _delete(self, journals):
        self._note(await self._journal(journals).delete(self._world.pick(1, 2, 4, 8, 100)))

    async def _purge(self, journals):
        journal = self._journal(journals)
        self._note(await journal.purge(expect=await self._expectation(journal)))

    def _journal(self, journals):
        first = len(self._acknowledged) // 30  # so that long-running readers keep meeting new journals
        return journals[self.topic.name, f"j{first + self._world.random.randrange(self._journal_count)}"]

    def _events(self):
        tags = [self._world.pick(TAG, TAG, "other") for _ in range(self._world.pick(1, 1, 3))]
        return [Envelope(f"{tag}-{next(self._numbers)}", tags={tag}) for tag in tags]

    async def _expectation(self, journal):
        """Return no expectation, a current one, or that of a writer which has missed an event."""
        if self._world.chance(0.5):
            return ANY
        seq_nr = (await journal.pointer() or 0) - self._world.chance(0.3)
        return seq_nr if seq_nr > 0 else NO_STREAM

    def _note(self, written, events=()):
        if written is None:
            return
        self._world.step("wrote", written, [each.event for each in events])
        self.last_written = written
        self.acknowledged_ends[written.partition] = max(self.acknowledged_ends[written.partition], written.offset + 1)
        for distance, envelope in enumerate(reversed(events)):
            self._acknowledged[envelope.event] = (written.offset, written.seq_nr - distance)
