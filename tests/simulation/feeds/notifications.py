"""The notification log of `eventsourcing` has each recorded event once, and readers see it without gaps.

The recorders have threads and event loops of their own, so this needs real time.
"""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from unittest.mock import patch

from eventsourcing.persistence import IntegrityError, OperationalError, StoredEvent

from exactlog.journal import Journals
from exactlog.journal.eventsourcing.factory import JournalFactory
from exactlog.journal.stores.store_url import opened_store
from tests.simulation.feeds.settings import journal_settings
from tests.simulation.feeds.topic import new_topic
from tests.simulation.stores import disturbed

_INSERTS_PER_WRITER = 8


async def run_notifications(world):
    @asynccontextmanager
    async def disturbed_store(url):
        async with opened_store(url) as store:
            yield disturbed(world, store)

    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(16))
    store_url = world.store_url or f"sqlite:///{world.folder}/store"
    async with new_topic(world, world.pick(1, 1, 2)) as topic, AsyncExitStack() as stack:
        stack.enter_context(patch("exactlog.journal.journals.opened_store", disturbed_store))
        stack.enter_context(patch("exactlog.journal.eventsourcing.open_logs._SETTINGS", journal_settings(world)))
        with patch.object(world, "loss_rate", 0):
            journals = await stack.enter_async_context(Journals.open(world.broker.url, store=store_url))
            recorders = [await stack.enter_async_context(_recorder(topic, store_url, name)) for name in "ab"]
        await _Application(topic, recorders).run(journals.parts)


@asynccontextmanager
async def _recorder(topic, store_url, client_id):
    environment = {
        "EXACTLOG_URL": topic.world.broker.url,
        "EXACTLOG_STORE_URL": store_url,
        "EXACTLOG_TOPIC": topic.name,
        "EXACTLOG_REPLICATE": "n",
        "EXACTLOG_CLIENT_CLIENT_ID": client_id,  # factories with equal settings would share their journals
    }
    factory = JournalFactory(environment)
    try:
        yield await asyncio.to_thread(factory.application_recorder)
    finally:
        await asyncio.to_thread(factory.close)


class _Application:
    """Several threads of two processes. Each event has a unique state."""

    def __init__(self, topic, recorders):
        self._topic = topic
        self._world = topic.world
        self._recorders = recorders
        self._numbers = count()
        self._next_versions = Counter()
        self._acknowledged = {}
        self._rejected = set()
        self._sections = []  # each has the id before it, its notifications, and the id that it must reach

    async def run(self, parts):
        async def before_trim(_partition, offset):
            return offset

        readers = [self._select] * 4 + [self._max_id, self._follow]
        await self._topic.run([self._write() for _ in range(4)], readers, parts, before_trim)
        await self._check()

    @property
    def _last_id(self):
        return max(self._acknowledged.values(), default=0)

    async def _call(self, method, *arguments, allowed=()):
        work = asyncio.to_thread(getattr(self._world.pick(*self._recorders), method), *arguments)
        call = await self._topic.call(method, work, allowed=(OperationalError, allowed), may_cancel=False)
        if isinstance(call.error, OperationalError):
            self._world.check(self._world.had_loss(call), f"{method} raised OperationalError", call)
        return call

    async def _write(self):
        for _ in range(_INSERTS_PER_WRITER):
            aggregate = self._world.pick(*"abcdef")
            first = self._next_versions[aggregate]
            versions = range(first, first + self._world.pick(1, 1, 3))
            events = [StoredEvent(aggregate, version, "Event", b"%d" % next(self._numbers)) for version in versions]
            call = await self._call("insert_events", events, allowed=IntegrityError)
            states = [event.state for event in events]
            if call.has_returned:
                self._acknowledged.update(zip(states, call.result, strict=True))
            elif isinstance(call.error, IntegrityError):
                self._rejected.update(states)
            self._next_versions[aggregate] = max(self._next_versions[aggregate], versions.stop)
            await self._topic.wait(0.01, 0.2)

    async def _select(self):
        due, limit = self._last_id, self._world.pick(2, 100)
        after = max(0, due - self._world.pick(0, 3, 20))
        call = await self._call("select_notifications", after + 1, limit)
        if call.has_returned:
            self._sections.append((after, call.result, min(due, after + limit)))

    async def _max_id(self):
        due = self._last_id
        call = await self._call("max_notification_id")
        if call.has_returned:
            self._world.check((call.result or 0) >= due, "max_notification_id is outdated", due, call)
            self._sections.append((call.result or 0, [], call.result or 0))

    async def _follow(self):
        after, found = max(0, self._last_id - 5), []
        subscription = (await self._call("subscribe", after)).result

        def read():
            with subscription:
                found.extend(subscription)

        async def catch_up(due):
            while after + len(found) < due and not reading.done():  # noqa: ASYNC110  a thread fills the list
                await asyncio.sleep(0.02)

        reading = asyncio.create_task(asyncio.to_thread(read))
        try:
            await self._topic.wait(2)
            due = self._last_id
            await self._topic.call("follow", catch_up(due), may_cancel=False)  # a lost wake-up hangs
        finally:
            subscription.stop()
            await reading
        self._sections.append((after, found, due))

    async def _check(self):
        check, recorder = self._world.check, self._recorders[0]
        log = await asyncio.to_thread(recorder.select_notifications, 1, 10_000)
        ids = {each.state: each.id for each in log}
        check(list(ids.values()) == list(range(1, len(log) + 1)), "the notification log has a gap or a duplicate", log)
        check(
            self._acknowledged.items() <= ids.items(), "an acknowledged notification is lost", self._acknowledged, ids
        )
        check(self._rejected.isdisjoint(ids), "a rejected notification is stored", self._rejected, ids)
        for after, found, due in self._sections:
            end = after + len(found)
            check(
                due <= end <= len(log) and found == log[after:end], "a section of the log is wrong", after, due, found
            )
            self._world.counts["notifications"] += len(found)
        for aggregate in self._next_versions:
            own = [each.state for each in await asyncio.to_thread(recorder.select_events, aggregate)]
            notified = [each.state for each in log if each.originator_id == aggregate]
            check(own == notified, "an aggregate differs from its notifications", own, notified)
