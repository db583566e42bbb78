"""`ids` and `read_tagged` show each journal in a state that it had during the call."""

from tests.simulation.feeds.history import TAG
from tests.simulation.feeds.model import Entry


class Queries:
    PARTITION_COUNTS = (1, 1, 2)

    def __init__(self, history):
        self._history = history
        self._topic = history.topic
        self._world = history.topic.world

    async def start(self):
        return [self._ids, self._read_tagged, self._read_tagged]

    async def trimmable(self, _partition, offset):
        return offset

    async def finish(self):
        await self._ids()
        await self._read_tagged()

    async def _ids(self):
        await self._query("ids", self._history.any_process().ids(self._topic.name), self._check_ids)

    async def _read_tagged(self):
        events = self._history.any_process().read_tagged(self._topic.name, TAG)
        entries = ((each.record.partition, Entry.of(each.key_id, each.record)) async for each in events)
        await self._query("read_tagged", entries, self._check_tagged)

    async def _query(self, name, items, check):
        async def collect():
            return [item async for item in items]

        first_ends = list(self._history.acknowledged_ends)
        call = await self._topic.call(name, collect())
        if call.has_returned:
            last_ends = await self._topic.ends()
            self._history.checks.append(lambda: check(call, self._states(first_ends, last_ends)))
            self._world.counts["queries"] += 1

    def _states(self, first_ends, last_ends):
        return {
            key_id: model.states(key_id, first_end, last_end)
            for model, first_end, last_end in zip(self._history.models, first_ends, last_ends, strict=True)
            for key_id in model.versions
        }

    def _check_ids(self, call, states):
        for key_id in {*states, *call.result}:
            counts = {int(events is not None) for events in states.get(key_id, [None])}
            self._world.check(call.result.count(key_id) in counts, "ids is wrong", key_id, call)

    def _check_tagged(self, call, states):
        for key_id in {*states, *(entry.key_id for _, entry in call.result)}:
            found = [entry for _, entry in call.result if entry.key_id == key_id]
            possible = [
                [each for each in events or () if each.text.startswith(TAG)] for events in states.get(key_id, ())
            ]
            self._world.check(
                found in possible, "read_tagged shows a state that did not exist", call.name, key_id, found
            )
        by_partition = sorted(call.result, key=lambda pair: pair[0])
        self._world.check(by_partition == sorted(call.result), "read_tagged reorders events", call)
