"""`Journals`: opens a log and a store, and connects the components of the event journal."""

from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from types import UnionType
from typing import Self

from exactlog.client.adapters import with_absolute_files
from exactlog.client.ports import ClientSettings
from exactlog.concurrency.cancellation import CLOSE_GRACE_S, run_to_end
from exactlog.concurrency.held_tasks import start_task
from exactlog.concurrency.loop_binding import LoopBinding
from exactlog.concurrency.tasks import stop_task
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.new_actions import Writer
from exactlog.core.journal.validation import check_text, check_topic_prefixes
from exactlog.core.model.clock import Clock
from exactlog.journal.append.appender import Appender
from exactlog.journal.blocking import BlockingJournals, open_blocking
from exactlog.journal.encoding.typed_events import EventCodec, codec_of
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.log.brokers import Connect, EmbeddedBrokers, open_brokers
from exactlog.journal.log.topic_guard import TopicGuard
from exactlog.journal.log.topic_ids import TopicIds
from exactlog.journal.maintenance.erasure import complete_erasures
from exactlog.journal.metrics import JournalMetrics
from exactlog.journal.operations import OpenJournals
from exactlog.journal.parts import Parts, SharedErasures
from exactlog.journal.read.head_cache import HeadCache
from exactlog.journal.read.reading import EventReader
from exactlog.journal.read.view import ViewLoader
from exactlog.journal.replication.replicator import Replicator
from exactlog.journal.settings import THIS_WRITER, JournalSettings
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.store_url import opened_store
from exactlog.node.clock import SystemClock


class Journals(OpenJournals):
    """The entry point of the event journal. `journals["orders", "order-7"]` returns a `Journal`.

    Attributes:
        metrics: the metrics of reads, appends, projections and this process's replicator.
    """

    @classmethod
    @asynccontextmanager
    async def open(
        cls,
        log: str,
        *,
        store: str | JournalStore | None = None,
        events: Iterable[type] | UnionType | EventCodec = (),
        settings: JournalSettings | None = None,
        client_settings: ClientSettings | None = None,
        writer: Writer = THIS_WRITER,
        clock: Clock | None = None,
        replicate: Collection[str] = (),
    ) -> AsyncIterator[Self]:
        """Open the log and the store. Leaving the context closes them.

        Args:
            log: `HOST:PORT` or `kafka://HOST:PORT` of a broker, `embedded:DIRECTORY` or `memory:`.
            store: `sqlite:///FILE`, `postgresql://USER@HOST:PORT/DATABASE`, `cassandra://HOST:PORT/KEYSPACE`,
                `memory:`, or an open store, which the caller closes. The default is a store in memory.
            events: the classes to decode events and snapshots into, as a list or a union, or a custom codec.
            settings: the journal's settings.
            client_settings: the settings of the Kafka clients.
            writer: the origin and version to record in actions. The default origin is the host name.
            clock: the source of timestamps. The default is the system clock.
            replicate: prefixes of the topics that this process replicates into the store. `("",)` selects all topics.

        Raises:
            JournalInputError: an argument has the wrong type.
            ClientUrlError: the log's URL is malformed.
            DirectoryLockedError: another process has the log's directory open.
            StoreUrlError: the store's URL is malformed.
            Retriable: the store cannot be reached.
            StoreAccessError: the store's server rejected the login, or denied a privilege.
        """
        for text in (writer.origin, writer.version):
            check_text("the writer's origin and version", "" if text is None else text)
        _check_open_arguments(log, store, settings, client_settings)
        if client_settings is not None:
            client_settings = with_absolute_files(client_settings)
        codec = codec_of(events)
        replicate = check_topic_prefixes(replicate, what="replicate") if replicate else ()
        settings, clock, metrics = settings or JournalSettings(), clock or SystemClock(), JournalMetrics()
        binding = LoopBinding("the journals")
        stack = AsyncExitStack()
        try:
            brokers = await stack.enter_async_context(open_brokers(log, client_settings))
            binding.note_opening(has_broker=isinstance(brokers, EmbeddedBrokers))
            ids = TopicIds(brokers)
            client = await stack.enter_async_context(ids.connect())
            opened = await stack.enter_async_context(opened_store("memory:" if store is None else store))
            cache = await stack.enter_async_context(_head_cache(ids.connect, opened, settings, metrics))
            await stack.enter_async_context(_replicator(brokers, opened, clock, replicate, metrics))
            actions = ActionLog(
                client,
                clock,
                no_progress_ms=settings.no_progress_ms,
                metrics=metrics,
                cache=cache,
                abandoned_after_ms=settings.abandoned_after_ms,
            )
            topics = TopicGuard(client, actions, opened, ids, binding, replication_factor=settings.replication_factor)
            views = ViewLoader(actions, opened, settings, metrics, writer=writer, cache=cache, topics=topics)
            reader = EventReader(views, actions, opened, metrics)
            parts: Parts = Parts(
                brokers=brokers,
                client=client,
                log=actions,
                store=opened,
                topics=topics,
                views=views,
                reader=reader,
                appender=Appender(actions, views, reader, settings, metrics, writer=writer, codec=codec),
                codec=codec,
                clock=clock,
                writer=writer,
                settings=settings,
                erasures=SharedErasures(lambda calls: complete_erasures(parts, calls), deadline_s=actions.deadline_s),
                loses_snapshots=isinstance(opened, MemoryJournalStore) and not log.startswith("memory:"),
                has_default_store=store is None,
                replicated_prefixes=tuple(replicate),
            )
            journals = cls(parts, metrics)
            stack.push_async_callback(journals._close)
            yield journals
        finally:
            if not binding.belongs_to_parent:
                await run_to_end(stack.aclose(), grace_s=CLOSE_GRACE_S)

    @classmethod
    def open_sync(
        cls,
        log: str,
        *,
        store: str | JournalStore | None = None,
        events: Iterable[type] | UnionType | EventCodec = (),
        settings: JournalSettings | None = None,
        client_settings: ClientSettings | None = None,
        writer: Writer = THIS_WRITER,
        clock: Clock | None = None,
        replicate: Collection[str] = (),
    ) -> BlockingJournals:
        """Open the blocking API until `close()`, or the end of its `with` block. Takes the arguments of `open`."""
        opening = cls.open(
            log,
            store=store,
            events=events,
            settings=settings,
            client_settings=client_settings,
            writer=writer,
            clock=clock,
            replicate=replicate,
        )
        return open_blocking(opening)


def _check_open_arguments(log: object, store: object, settings: object, client_settings: object) -> None:
    for name, value, is_valid, wanted in (
        ("log", log, isinstance(log, str), '"HOST:PORT", or a URL such as "embedded:DIRECTORY"'),
        (
            "store",
            store,
            isinstance(store, str | None) or hasattr(store, "head"),
            'a URL such as "sqlite:///FILE", or a store',
        ),
        ("settings", settings, isinstance(settings, JournalSettings | None), "a JournalSettings"),
        ("client_settings", client_settings, isinstance(client_settings, ClientSettings | None), "a ClientSettings"),
    ):
        if not is_valid:
            raise JournalInputError(f"{name} must be {wanted}, not {type(value).__name__}")


@asynccontextmanager
async def _head_cache(
    brokers: Connect, store: JournalStore, settings: JournalSettings, metrics: JournalMetrics
) -> AsyncIterator[HeadCache | None]:
    if not settings.head_cache:
        yield None
        return
    cache = HeadCache(brokers, store, settings, metrics)
    try:
        yield cache
    finally:
        await cache.close()


@asynccontextmanager
async def _replicator(
    brokers: Connect, store: JournalStore, clock: Clock, topic_prefixes: Collection[str], metrics: JournalMetrics
) -> AsyncIterator[None]:
    if not topic_prefixes:
        yield
        return
    replicator = Replicator(brokers, store, clock, topic_prefixes=topic_prefixes, registry=metrics.registry)
    running = start_task(replicator.run())
    try:
        yield
    finally:
        await stop_task(running)
