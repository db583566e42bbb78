"""Competing workers apply each event once and in order, and `wait_for` and `status` are true."""

import asyncio
import json
from functools import partial

from exactlog.errors import HeadLost, NotYetReplicated
from tests.simulation.feeds.delivery import Delivery, doubted_append
from tests.simulation.feeds.model import Entry
from tests.simulation.feeds.views import SqlView, TopicView


class Projections:
    PARTITION_COUNTS = (1, 2)

    def __init__(self, history):
        self._history = history
        self._topic = history.topic
        self._world = history.topic.world
        self._view = self._world.pick(SqlView, TopicView)(self._topic)
        self._failure_rate = self._world.pick(0, 0.03)
        self._watched = self._projection()
        self._applied_to = [0] * len(history.models)
        self._accepts_loss = False
        self._rebuilt_at = 0.0  # infinite during a rebuild

    async def start(self):
        await self._view.create()
        readers = [self._work, self._work, self._wait_for, self._wait_for, self._status]
        if "reset" in self._view.options and not self._topic.has_trims:
            readers.append(self._rebuild)
        return readers

    async def trimmable(self, partition, offset):
        return min(offset, self._applied_to[partition])

    async def finish(self):
        call = await self._work()
        if doubted_append(call.error):
            call = await self._work()
        self._world.check(call.has_returned, "the projection cannot catch up", call)

    def _projection(self):
        options = {"forget": self._handle, "attempts": 100, **self._view.options}
        return self._history.any_process().projection("view", self._topic.name, self._handle, **options)

    def _handle(self, event, target):
        self._view.add(target, json.dumps([event.record.partition, *Entry.of(event.key_id, event.record)]))
        if self._world.chance(self._failure_rate):
            raise ValueError("the handler fails after its write")

    async def _work(self):
        projection, due = self._projection(), list(self._history.acknowledged_ends)
        follows = self._topic.is_written and self._world.chance(0.5)
        if follows:
            asyncio.get_running_loop().call_later(self._world.pick(0.3, 1, 4), projection.stop)
        run = projection.run(follow=follows, accept_loss=self._accepts_loss)
        call = await self._topic.call("run", run, allowed=HeadLost)
        if follows:
            self._world.note_loss("a cancelled request closes its connection")
        if isinstance(call.error, HeadLost):
            self._accepts_loss = True
            self._history.checks.append(partial(self._check_loss, call))
        elif call.has_returned and not follows:
            await self._check_view(call, due)
        return call

    def _check_loss(self, call):
        doubted = doubted_append(call.error)
        is_true = doubted and self._history.models[doubted[0]].lacks_evidence(doubted[1])
        self._world.check(is_true, "a projection reports a false loss", call)

    async def _wait_for(self):
        if (written := self._history.last_written) is None:
            return
        call = await self._topic.call(
            "wait_for", self._watched.wait_for(written, timeout_s=0.2), allowed=NotYetReplicated
        )
        if call.has_returned:
            due = [written.offset + 1 if each.partition == written.partition else 0 for each in self._topic.partitions]
            await self._check_view(call, due)
        await self._topic.wait(0.5)

    async def _status(self):
        call = await self._topic.call("status", self._watched.status())
        if not call.has_returned:
            return
        for status, model in zip(call.result, self._history.models, strict=True):
            is_gap = model.trimmed_to and status.missed and "purged" in str(status.problem)
            self._world.check(status.problem is None or is_gap, "status reports a false problem", call)
        self._applied_to = [status.offset for status in call.result]
        await self._check_view(call, self._applied_to)

    async def _rebuild(self):
        await self._topic.wait(3)
        self._rebuilt_at = float("inf")
        await self._topic.call("rebuild", self._projection().rebuild())
        self._rebuilt_at = self._world.now

    async def _check_view(self, call, due):
        """Check that the view is a prefix of the history, and reaches the offsets that a call has promised."""
        deliveries = [Delivery(model) for model in self._history.models]
        for partition, *entry in map(json.loads, await self._view.read()):
            deliveries[partition].found.append(Entry(*entry))
        is_promised = self._rebuilt_at < call.start
        for delivery, offset, end in zip(deliveries, due, await self._topic.ends(), strict=True):
            delivery.due_before = offset if is_promised else 0
            delivery.guesses = self._accepts_loss
            delivery.finish(end)
            self._history.checks.append(partial(delivery.check, self._world, "a projection"))
