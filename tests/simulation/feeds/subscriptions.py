"""A subscription delivers each event after its cursor once and in order, and reports only real losses."""

import asyncio
from contextlib import aclosing, suppress
from functools import partial

from exactlog.client import IsolationLevel
from exactlog.errors import HeadLost
from tests.simulation.feeds.delivery import Delivery, doubted_append
from tests.simulation.feeds.model import Entry


class Subscriptions:
    PARTITION_COUNTS = (1,)

    def __init__(self, history):
        self._subscribers = [_Subscriber(history) for _ in range(3)]
        self._trims_undelivered = history.topic.world.chance(0.25)

    async def start(self):
        return [each.subscribe for each in self._subscribers]

    async def trimmable(self, _partition, offset):
        return offset if self._trims_undelivered else min(offset, *(each.offset for each in self._subscribers))

    async def finish(self):
        for subscriber in self._subscribers:
            await subscriber.subscribe()


class _Subscriber:
    """A program that usually resumes after its last cursor. `offset` is the first one that it still needs."""

    def __init__(self, history):
        self._history = history
        self._topic = history.topic
        self._world = history.topic.world
        (self._model,) = history.models
        self._seek(0)

    def _seek(self, offset):
        self.offset = offset
        self._next = (offset, 0)
        self._resume = {"from_position": offset}

    async def subscribe(self):
        world, model = self._world, self._model
        (acknowledged_end,) = self._history.acknowledged_ends
        if world.chance(0.3):
            self._seek(max(model.trimmed_to, acknowledged_end - world.pick(0, 3, 10, 30)))
        follows = self._topic.is_written and world.chance(0.4)
        delivery = Delivery(model, start=self._next, has_notices=world.chance(0.5))
        delivery.hides_purged_before = acknowledged_end
        if follows:  # it starts without waiting for open transactions
            (delivery.hides_purged_before,) = await self._topic.ends(isolation=IsolationLevel.READ_COMMITTED)
        work = self._follow(delivery) if follows else self._consume(delivery, follows=False)
        call = await self._topic.call("subscribe", work, allowed=HeadLost)
        delivery.finish(*await self._topic.ends())
        delivery.may_hide_purged_before = delivery.may_hide_purged_before or delivery.log_end
        if call.has_returned and not follows:
            delivery.due_before = acknowledged_end
        self._history.checks.append(partial(delivery.check, world, "a subscription"))
        if isinstance(call.error, HeadLost):
            self._skip_loss(call, delivery)

    async def _follow(self, delivery):
        with suppress(TimeoutError):
            async with asyncio.timeout(self._world.pick(0.3, 1, 4)):
                await self._consume(delivery, follows=True)
        self._world.note_loss("a cancelled request closes its connection")

    async def _consume(self, delivery, *, follows):
        options = {"follow": follows, "erasures": delivery.has_notices, **self._resume}
        self._world.step(options)
        async with aclosing(self._history.any_process().subscribe(self._topic.name, **options)) as events:
            async for event in events:
                entry = Entry.of(event.key_id, event.record)
                self._world.step(entry)
                delivery.found.append(entry)
                self.offset = int(event.cursor.partition(":")[0])
                self._next = (entry.offset, entry.seq_nr + 1)
                self._resume = {"after": event.cursor}
                if not delivery.may_hide_purged_before:  # it has certainly started by now
                    (delivery.may_hide_purged_before,) = await asyncio.shield(self._topic.ends())
                await self._world.pause("subscriber")

    def _skip_loss(self, call, delivery):
        if doubted := doubted_append(call.error):
            _, offset = doubted
            self._history.checks.append(partial(self._check_doubt, call, delivery, offset))
            self._seek(offset + 1)
        else:
            is_lost = self.offset < self._model.trimmed_to
            self._world.check(is_lost, "a trim behind a subscription stops it", self.offset, call)
            self._world.check("from_position=" in call.error.hint, "a subscription blames the store for a trim", call)
            self._seek(self._model.trimmed_to)

    def _check_doubt(self, call, delivery, offset):
        """A subscription that has delivered an event knows the state of its incarnation from then on."""
        model = self._model
        own = [entry for entry in delivery.found if entry.seq_nr and entry.key_id == model.records[offset].key.id]
        is_known = any(not model.is_purged(entry, before=offset) for entry in own)
        self._world.check(
            model.lacks_evidence(offset) and not is_known, "a subscription doubts a certain outcome", call
        )
