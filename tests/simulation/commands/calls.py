"""The calls that a worker can make. `checker.py` has a check of the same name for each result."""

from dataclasses import dataclass, field

from exactlog.journal import ANY, NO_STREAM, Expectation
from tests.simulation.commands.model import evolve

BATCH_BYTES_MAX = 20_000
"""The topic's `max.message.bytes`."""
TRANSACTIONS = ("transaction", "checked", "block")


@dataclass
class Command:
    """A call's arguments, and what it has observed.

    Attributes:
        names: its journals.
        starts: the end of each journal's partition when the call began.
        ends: the same when it ended.
        loaded: the journal and the state of each entity that it got.
        returned: the events that its read has returned, even if it then failed.
        appended: the `Appended` of each of its journals.
        to: the last event that it deletes or erases.
        keeps_state: whether it is an erasure that saves its own snapshot.
    """

    id: int
    kind: str
    names: str
    key: str | None = None
    expect: Expectation = ANY
    to: int | None = None
    keeps_state: bool = False
    call: object = None
    starts: dict = field(default_factory=dict)
    ends: dict = field(default_factory=dict)
    appended: list = field(default_factory=list)
    loaded: list = field(default_factory=list)
    returned: list = field(default_factory=list)


class Calls:
    """Executes one command through one `Journals`."""

    def __init__(self, scenario, journals, command):
        self._scenario = scenario
        self._world = scenario.world
        self._journals = journals
        self._command = command
        self._all = [journals[scenario.topic, name] for name in command.names]
        self._journal = self._all[0]

    async def update(self):
        decide = self._decide_for(self._journal)
        entity = await self._journal.update(str, evolve, decide, idempotency_key=self._command.key, **self._options())
        self._command.appended = [entity.appended]
        return [entity.state]

    async def transaction(self):
        async with self._journals.transaction(idempotency_key=self._command.key) as block:
            updates = (block.update(each, str, evolve, self._decide_for(each), **self._options()) for each in self._all)
            entities = [await update for update in updates]
        self._command.appended = [entity.appended for entity in entities]
        return [entity.state for entity in entities]

    async def checked(self):
        """Check each entity in one step of a transaction, and write it in a later one."""
        async with self._journals.transaction(idempotency_key=self._command.key) as block:
            states = [await self._check(block, each) for each in self._all]
            await self._world.pause("decide")
            writes = [await self._write(block, *each) for each in zip(self._all, states, strict=True)]
        return self._numbers(*(each.appended for each in writes))

    async def _check(self, block, journal):
        # A repeated request must have the same steps, so only a block without a key varies them.
        if self._command.key is None and self._world.chance(0.5):
            return (await block.update(journal, str, evolve, lambda _: None)).state
        async with block.for_writing(journal, str, evolve) as entity:
            return entity.state

    async def _write(self, block, journal, checked_state):
        events = [{"id": self._command.id, "key": self._command.key, "saw": checked_state}]
        if self._command.key is None and self._world.chance(0.5):
            return await block.update(journal, str, evolve, lambda _: events, **self._options())
        return block.append(journal, events)

    async def append(self):
        key = self._command.key
        if key is not None:
            return self._numbers(await self._journal.append([{"id": key, "key": key}], event_ids=[key]))
        events = [{"id": "filler"}] * self._world.pick(0, 1, 3) + [{"id": self._command.id}]
        return self._numbers(await self._journal.append(events, await self._expectation()))

    async def padded(self):
        """Append an event that fits a batch, although a few of them together may not."""
        return await self._append_with_padding(self._world.pick(0, 0, BATCH_BYTES_MAX // 3))

    async def oversized(self):
        return await self._append_with_padding(BATCH_BYTES_MAX)

    async def block(self):
        expectations = [await self._expectation(), ANY]
        events = [{"id": self._command.id, "key": self._command.key}]
        async with self._journals.transaction(idempotency_key=self._command.key) as block:
            appends = [block.append(each, events, expectations.pop(0)) for each in self._all]
        return self._numbers(*(each.appended for each in appends))

    async def snapshot(self):
        async with self._journal.for_writing(str, evolve) as entity:
            self._command.loaded.append((self._journal.key.id, entity.state))
        if entity.seq_nr is not None:
            await self._world.pause("decide")
            await self._journal.snapshot(entity.state, seq_nr=self._world.pick(entity.seq_nr, None))

    async def read(self):
        return await self._collect(self._journal.read())

    async def read_backwards(self):
        return await self._collect(self._journal.read(backwards=True))

    async def read_replicated(self):
        return await self._collect(self._journal.read_replicated())

    async def pointer(self):
        return await self._journal.pointer()

    async def delete(self):
        if await self._choose_last_event():
            await self._journal.delete(self._command.to)

    async def erase(self):
        if not self._journals.parts.loses_snapshots and self._world.chance(0.6):
            return await self._erase_and_keep_state()
        if self._world.chance(0.7) and not await self._choose_last_event():
            return False
        await self._journal.erase(to=self._command.to, allow_remnants=True)
        return True

    async def _erase_and_keep_state(self):
        last = await self._journal.pointer()
        if last is None:
            return False
        self._command.to = self._world.pick(last, self._world.random.randint(1, last))
        self._command.keeps_state = True
        await self._journal.erase(to=self._command.to, initial=str, evolve=evolve, allow_remnants=True)
        return True

    async def purge(self):
        return (await self._journal.purge(expect=await self._expectation())).offset

    async def expire(self):
        await self._journals.purge_expired([self._scenario.topic], erase=self._world.chance(0.2), allow_remnants=True)

    async def _append_with_padding(self, size_bytes):
        return self._numbers(await self._journal.append([{"id": self._command.id, "padding": "x" * size_bytes}]))

    def _numbers(self, *appended):
        self._command.appended = list(appended)
        return [each.seq_nr for each in appended]

    def _decide_for(self, journal):
        async def decide(state):
            self._command.loaded.append((journal.key.id, state))
            await self._world.pause("decide")
            return [{"id": self._command.id, "key": self._command.key, "saw": state}]

        return decide

    def _options(self):
        return {"snapshot_every": self._scenario.snapshot_every, "expire_after": self._world.pick(None, 20, 300)}

    async def _expectation(self):
        expect = self._world.pick(ANY, NO_STREAM, None)
        if expect is None:
            last = await self._journal.pointer()
            expect = NO_STREAM if last is None else Expectation(seq_nr=last)
        self._command.expect = expect
        return expect

    async def _choose_last_event(self):
        """Choose the events that a snapshot covers, and return whether there are any."""
        snapshot = await self._journal.latest_snapshot()
        self._command.to = snapshot and snapshot.seq_nr
        return snapshot is not None

    async def _collect(self, records):
        async for record in records:
            self._command.returned.append((record.seq_nr, record.event["id"]))
            if self._world.chance(0.1):
                await self._world.pause("within a read")
        return self._command.returned
