"""Logs that are open for the recorders of this program.

One program opens a directory once: factories with the same log and store share what is open, and the last one that is
closed, or forgotten, closes it. What is open when the program ends is closed then.
"""

import asyncio
import atexit
import concurrent.futures.thread  # noqa: F401  what it registers for the end is to come behind what stands here
import logging
import os
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from eventsourcing.persistence import InterfaceError
from msgspec import Struct

from exactlog.client.blocking_loop import BlockingLoop
from exactlog.client.ports import LATEST
from exactlog.client.replication import check_replication_factor
from exactlog.client.transactions import TRANSACTION_TIMEOUT_MS_DEFAULT
from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.journal.blocking import BlockingJournals
from exactlog.journal.eventsourcing.persistence_errors import persistence_errors
from exactlog.journal.journals import Journals
from exactlog.journal.log.brokers import Connect
from exactlog.journal.log.closing import closing
from exactlog.journal.log.topic_guard import create_topic
from exactlog.journal.replication.replicator import Replicator
from exactlog.journal.settings import JournalSettings, ReadBarrier
from exactlog.journal.store_binding import checked_topic, describe
from exactlog.node.log_url import InDirectory, InMemory, log_place

_log = logging.getLogger(__name__)

# All of an application goes through one sequence: whoever comes second there tries again, however many there are.
_SETTINGS: Final = JournalSettings(barrier=ReadBarrier.END_OFFSET, append_attempts_max=100)
_THREAD_NAME: Final = "exactlog-recorders"
_RETRY_PAUSE_S: Final = 0.2
_STOP_TIMEOUT_S: Final = 3.0
"""For a replicator that leaves its group: where the brokers are gone it would try for the deadline of its client."""


class TopicUse(Struct, frozen=True, kw_only=True):
    """How a topic is used.

    Attributes:
        is_created: where it is not there yet, with one partition, and kept for ever.
        is_replicated: into the store, from here.
        transactional_id: that is this program's alone: a transaction that an earlier run left open under it is ended.
    """

    is_created: bool = True
    is_replicated: bool = True
    transactional_id: str | None = None
    replication_factor: int | None = None


class OpenLog:
    """A log, a store, journals on both, and the thread that does the work. Several threads may use it.

    Args:
        url: of the log.
        store_url: of the store.
        group_prefix: of the groups in which replicators of this store share the topics of the log.
    """

    def __init__(self, url: str, store_url: str) -> None:
        self._lock = threading.Lock()
        self._topics: dict[str, TopicUse] = {}
        self._background = _Background()
        self._loop = BlockingLoop(_THREAD_NAME, closed=closed_error)
        with ExitStack() as opening:
            opening.callback(self._loop.close)
            opened = self._loop.within(Journals.open(url, store=store_url, settings=_SETTINGS))
            journals = opening.enter_context(opened)
            opening.callback(self._stop_background)
            self._closing = opening.pop_all()
        self._parts = journals.parts
        self.journals = BlockingJournals(journals, self._loop)

    def use_topic(self, topic: str, use: TopicUse) -> None:
        """Make a topic ready, the first time that it is used so."""
        with self._lock:
            if self._topics.get(topic) != use:
                self._loop.wait(self._prepare_topic(topic, use, self._topics.get(topic)))
                self._topics[topic] = use

    def call_on_commits(self, topic: str, key_id: str, call: Callable[[], None]) -> Callable[[], None]:
        """Call, in the thread of the log, whenever something was committed where a journal is; the answer ends that.

        It is called once at the beginning too.
        """
        background = self._background
        task = self._loop.wait(background.start(_call_on_commits(self._parts.brokers, topic, key_id, call)))

        def end() -> None:
            try:
                self._loop.submit(background.stop(task))
            except InterfaceError:
                _log.debug("the log was closed before the subscription")

        return end

    def close(self) -> None:
        """Close all of it."""
        self._closing.close()

    def _stop_background(self) -> None:
        self._loop.wait(self._background.stop_all())

    async def _prepare_topic(self, topic: str, use: TopicUse, before: TopicUse | None) -> None:
        parts = self._parts
        replication_factor = check_replication_factor(use.replication_factor)
        if await checked_topic(parts.client, parts.store, topic) is None and use.is_created:
            await create_topic(parts.client, topic, partition_count=1, replication_factor=replication_factor)
        if use.transactional_id is not None:
            await parts.client.fence_producers(use.transactional_id, timeout_ms=TRANSACTION_TIMEOUT_MS_DEFAULT)
        if use.is_replicated and not (before is not None and before.is_replicated):
            replicator = Replicator(parts.brokers, parts.store, parts.clock, topic_prefixes=(topic,))
            _ = await self._background.start(replicator.run())


class _Background:
    """What runs beside the callers, until it is stopped."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    async def stop(self, *tasks: asyncio.Task[None]) -> None:
        """Let tasks end. What would still say good-bye to a broker that does not answer ends with the loop."""
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=_STOP_TIMEOUT_S)

    async def stop_all(self) -> None:
        await self.stop(*self._tasks)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            _log.error("what runs beside the recorders has ended: %s", error, exc_info=error)


async def _call_on_commits(brokers: Connect, topic: str, key_id: str, call: Callable[[], None]) -> None:
    while True:
        try:
            async with brokers() as client:  # of its own: it waits for records all the time
                count = (await describe(client, topic)).partition_count
                topic_partition = TopicPartition(topic, partition_of_key(key_id.encode(), partition_count=count))
                listed = await client.list_offsets({topic_partition: LATEST}, isolation=IsolationLevel.READ_COMMITTED)
                start = listed[topic_partition].offset
                assert start is not None, "a partition has an end"
                call()
                records = client.consume({topic_partition: start}, isolation=IsolationLevel.READ_COMMITTED)
                async with closing(records):
                    async for _ in records:
                        call()
        except ExactlogError as error:
            _log.warning("topic %s: it is followed anew: %s", topic, error)
        await asyncio.sleep(_RETRY_PAUSE_S)


# --- sharing ----------------------------------------------------------------------------------------------------------


class _Shared:
    """A log that is open while anybody has a share in it."""

    def __init__(self, url: str, store_url: str) -> None:
        self._url = url
        self._store_url = store_url
        self._lock = threading.Lock()  # whoever opens a directory again waits until it is closed
        self._log: OpenLog | None = None
        self._references = 0
        self.pid = os.getpid()

    def acquire(self) -> OpenLog:
        with self._lock:
            if self._log is None:
                self._log = OpenLog(self._url, self._store_url)
                _open_logs.add(self)
            self._references += 1
            return self._log

    def release(self, log: OpenLog) -> None:
        with self._lock:
            if log is not self._log:  # it was closed before
                return
            self._references -= 1
            if self._references == 0:
                self._close()

    def close(self) -> None:
        """Close it, whoever has a share."""
        with self._lock:
            self._close()

    def _close(self) -> None:
        log, self._log, self._references = self._log, None, 0
        try:
            if log is not None:
                log.close()
        finally:
            _open_logs.discard(self)  # whoever closes all waits until this is done


_lock = threading.Lock()
_shared: dict[tuple[str, str], _Shared] = {}
_open_logs: set[_Shared] = set()


def _forget_parents_logs() -> None:
    """Make a forked child open its own logs. The parent's are neither usable nor closed here."""
    global _lock  # noqa: PLW0603  another thread of the parent may have held it
    _lock = threading.Lock()
    _shared.clear()
    _open_logs.clear()


os.register_at_fork(after_in_child=_forget_parents_logs)


class LogReference:
    """The share that a factory and its recorders have in an open log: it stays open as long as this is not closed.

    Raises:
        InterfaceError: another program has the directory of the log open.
        OperationalError: the store cannot be reached.
        DatabaseError: a URL is none.
    """

    def __init__(self, url: str, store_url: str) -> None:
        with persistence_errors():
            location = log_place(url, what="the log of recorders")
            if isinstance(location, InMemory):
                shared = _Shared(url, store_url)
            else:
                named = str(Path(location.directory).resolve()) if isinstance(location, InDirectory) else url
                with _lock:
                    shared = _shared.setdefault((named, store_url), _Shared(url, store_url))
            self._log = shared.acquire()
        self._shared = shared
        self._finalizer = weakref.finalize(self, _release_in_thread, shared, self._log)
        self._finalizer.atexit = False

    @property
    def log(self) -> OpenLog:
        """The log. Raises `InterfaceError` when the share was given back."""
        if not self._finalizer.alive:
            raise closed_error()
        with persistence_errors():
            self._log.journals.loop.check_process()
        return self._log

    def close(self) -> None:
        """Give the share back. The last one closes the log."""
        if self._finalizer.detach() is None or self._shared.pid != os.getpid():
            return
        if threading.current_thread().name == _THREAD_NAME:  # an application that is forgotten closes itself anywhere
            _release_in_thread(self._shared, self._log)
        else:
            self._shared.release(self._log)


def closed_error() -> InterfaceError:
    """What is told to who uses a recorder whose factory was closed."""
    return InterfaceError("the log of this recorder is closed")


def close_open_logs() -> None:
    """Close all logs that are open for recorders, whoever has a share in them. It is done when the program ends."""
    for shared in list(_open_logs):
        shared.close()


# When functions of `atexit` are called no executor takes work any more, and a broker in this program cannot be stopped
# in order. What `concurrent.futures` itself is called by comes before that, the last one registered first.
getattr(threading, "_register_atexit", atexit.register)(close_open_logs)


def _release_in_thread(shared: _Shared, log: OpenLog) -> None:
    """Nobody knows in which thread a thing is forgotten: it may be the one that would have to do the closing."""
    if shared.pid != os.getpid():
        return
    threading.Thread(target=shared.release, args=(log,), name="exactlog-recorders-close", daemon=True).start()
