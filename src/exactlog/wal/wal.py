"""The WAL of one namespace. It opens regions and cleans them in the background."""

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Collection, Mapping
from numbers import Real
from typing import Any, Self, overload

from msgspec.structs import replace

from exactlog.client.arguments import check_integer
from exactlog.client.ports import ClientSettings
from exactlog.client.replication import check_replication_factor
from exactlog.concurrency.cancellation import CLOSE_GRACE_S, run_to_end
from exactlog.concurrency.held_tasks import start_task
from exactlog.concurrency.loop_binding import LoopBinding
from exactlog.concurrency.outage_lock import OutageLock
from exactlog.concurrency.tasks import all_of
from exactlog.core.model.errors import ConfigError, ExactlogError
from exactlog.core.model.flags import check_flags
from exactlog.core.wal.errors import RegionClosedError, RegionFenced
from exactlog.core.wal.limits import CLEAN_INTERVAL_S
from exactlog.core.wal.recovery import check_marks_are_flushed
from exactlog.core.wal.region_meta import RegionMeta
from exactlog.core.wal.region_topics import REGION_MAX, RegionTopics, check_namespace, region_of_topic
from exactlog.wal.backends import open_backend
from exactlog.wal.blocking import SyncWal
from exactlog.wal.client_backend import ClientBackend
from exactlog.wal.embedded_backend import EmbeddedBackend
from exactlog.wal.entries import RegionStats
from exactlog.wal.ports import BytesCodec, PayloadCodec, WalBackend, deadline_s_of
from exactlog.wal.region import Region
from exactlog.wal.region_opening import (
    Flushed,
    OpenOptions,
    RegionOpening,
    check_flushed,
    overtaken,
    read_flushed,
    skip_set,
)

_log = logging.getLogger(__name__)


NAMESPACE_DEFAULT = "wal"  # as in HoraeDB
_NAME = "the write-ahead log"


class Wal[Payload]:
    """A write-ahead log. Use it as `async with Wal.open(url, namespace="ts") as wal: ...`."""

    def __init__(
        self,
        where: str | WalBackend,
        *,
        namespace: str,
        codec: PayloadCodec[Payload],
        clean_interval_s: float | None,
        settings: ClientSettings | None,
        replication_factor: int | None,
    ) -> None:
        """Use `open`, which has defaults."""
        _check_options(where, codec, clean_interval_s, settings)
        self.namespace = check_namespace(namespace)
        self._where = where
        self._codec = codec
        self._clean_interval_s = clean_interval_s
        self._settings = settings
        self._replication_factor = check_replication_factor(replication_factor)
        self._backend: WalBackend | None = None
        self._regions: dict[int, Region[Payload]] = {}
        self._metas: dict[int, RegionMeta] = {}  # of those regions
        self._skip_offsets: dict[int, frozenset[int]] = {}  # with which each region was last opened
        self._acknowledged: dict[int, dict[int, int]] = {}  # see `OpenOptions`; kept until the region opens again
        self._locks: defaultdict[int, OutageLock] = defaultdict(lambda: OutageLock(deadline_s_of(self._backend)))
        self._cleaners: dict[int, asyncio.Task[None]] = {}
        self._binding = LoopBinding(_NAME)

    @overload
    @classmethod
    def open(
        cls,
        where: str | WalBackend,
        *,
        namespace: str = ...,
        codec: None = None,
        clean_interval_s: float | None = ...,
        settings: ClientSettings | None = ...,
        replication_factor: int | None = ...,
    ) -> Wal[bytes]: ...

    @overload
    @classmethod
    def open(
        cls,
        where: str | WalBackend,
        *,
        namespace: str = ...,
        codec: PayloadCodec[Payload],
        clean_interval_s: float | None = ...,
        settings: ClientSettings | None = ...,
        replication_factor: int | None = ...,
    ) -> Wal[Payload]: ...

    @classmethod
    def open(
        cls,
        where: str | WalBackend,
        *,
        namespace: str = NAMESPACE_DEFAULT,
        codec: PayloadCodec[Any] | None = None,
        clean_interval_s: float | None = CLEAN_INTERVAL_S,
        settings: ClientSettings | None = None,
        replication_factor: int | None = None,
    ) -> Wal[Any]:
        """Return the WAL of a namespace. It connects when its context is entered.

        Args:
            where: `HOST:PORT` or `kafka://HOST:PORT` for any Kafka-compatible cluster, `embedded:DIRECTORY` for a
                broker in this process, or `memory:`. A backend object is also accepted, and is not closed with the WAL.
            namespace: the prefix of the topic names.
            codec: converts payloads that are not bytes.
            clean_interval_s: the time between background clean-ups of each open region. None disables them.
            settings: the client's settings. `deadline_ms` limits the retries of each request.
            replication_factor: for new topics on a cluster. None selects the cluster's default.

        Raises:
            ConfigError: an argument is invalid.
        """
        return Wal(
            where,
            namespace=namespace,
            codec=codec or BytesCodec(),
            clean_interval_s=clean_interval_s,
            settings=settings,
            replication_factor=replication_factor,
        )

    @staticmethod
    def open_sync(where: str | WalBackend, **options: Any) -> SyncWal:  # noqa: ANN401  the options of `open`
        """Open a blocking WAL until `close()`, or the end of its `with` block. It takes the options of `open`."""
        return SyncWal(Wal.open(where, **options))

    async def __aenter__(self) -> Self:
        if self._backend is None:
            self._backend = (
                await open_backend(self._where, self._settings, replication_factor=self._replication_factor)
                if isinstance(self._where, str)
                else self._where
            )
            self._binding = LoopBinding(_NAME, can_move=not isinstance(self._backend, ClientBackend))
            self._binding.note_opening(has_broker=isinstance(self._backend, EmbeddedBackend))
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all regions, then the backend. A failure in one region does not keep the others open."""
        if self._backend is None or self._binding.belongs_to_parent:
            return
        self._binding.check()
        backend, self._backend = self._backend, None
        await run_to_end(self._close(backend), grace_s=CLOSE_GRACE_S)

    async def _close(self, backend: WalBackend) -> None:
        async with contextlib.AsyncExitStack() as stack:
            if isinstance(self._where, str):
                stack.push_async_callback(backend.close)
            # The regions close concurrently, because each can wait for a whole deadline in an outage.
            await all_of(map(self.close_region, self._locks))  # includes regions that are still opening

    # --- regions ---------------------------------------------------------------------------------------------

    async def regions(self) -> list[int]:
        """Return the ids of all regions in the namespace, open or not."""
        topics = await self._open_backend().list_topics()
        return sorted({region for topic in topics if (region := region_of_topic(self.namespace, topic)) is not None})

    async def open_region(
        self,
        region: int,
        *,
        create: bool = False,
        read_only: bool = False,
        skip_offsets: Collection[int] = (),
        accept_loss: bool = False,
        flushed: Flushed | None = None,
    ) -> Region[Payload]:
        """Take ownership of a region and recover it. If this WAL already owns it, return the same object.

        Keep the result, because a repeated call writes a snapshot to confirm that no other process has taken over.

        Args:
            region: the region id.
            create: create the region if it does not exist.
            read_only: read the entries acknowledged so far, without fencing the owner.
            skip_offsets: offsets of unreadable records to skip from now on.
            accept_loss: open the region even if entries or snapshots are missing. Its `findings` list them.
            flushed: a function, plain or async, that returns each table's last sequence that the caller has stored
                elsewhere. It is called once, after the previous owner is fenced. If no other owner can be running, the
                mapping itself will do. The owner marks these sequences, and never assigns them again. The first owner
                after a restore must pass it, as `{}` if nothing was flushed.

        Raises:
            RegionNotFoundError: the region does not exist.
            UnreadableRecordError: a record cannot be read. The error has its offset.
            RegionDataLostError, RegionMetaLostError: entries or snapshots are missing, or a sequence in `flushed`
                is below its table's mark.
            RegionLogChangedError: the log was recreated, ends before a sequence in `flushed`, or was restored and
                `flushed` is None.
            RegionFenced: another owner has opened the region during this call.
            RegionTopicsError: a topic has several partitions.
        """
        region = check_integer("region", region, lowest=0, highest=REGION_MAX)
        check_flags(create=create, read_only=read_only, accept_loss=accept_loss)
        topics = RegionTopics(self.namespace, region)
        options = OpenOptions(create, read_only, skip_set(skip_offsets), accept_loss, check_flushed(flushed))
        self._open_backend()
        marks = self._marks_of(region)
        async with self._locks[region].turn():
            known = self._regions.get(region)
            if known is not None and not read_only and await _is_still_owned(known):
                await self._check_repeated_opening(known, options, marks)
                return known
            backend = self._open_backend()
            if known is not None and not read_only:
                await self._release(region)
            options = replace(options, acknowledged=self._acknowledged.get(region, {}))
            opened = await RegionOpening(backend, topics, options).open()
            found = Region(backend, topics, opened, self._codec, self._binding)
            if not read_only:
                if opened.is_changed:
                    await found.write_snapshot()
                self._regions[region], self._skip_offsets[region] = found, options.skip_offsets
                self._metas[region] = opened.meta
                self._acknowledged.pop(region, None)
                self._start_cleaner(found)
            return found

    async def close_region(self, region: int) -> None:
        """Finish pending writes and release the region. Do nothing if it is not open."""
        region = check_integer("region", region, lowest=0, highest=REGION_MAX)
        if self._binding.belongs_to_parent:
            return
        async with self._locks[region].turn_to_close():
            await self._release(region)

    async def stats(self) -> list[RegionStats]:
        """Return the statistics of all open regions."""
        self._open_backend()
        found = []
        for _, region in sorted(self._regions.items()):
            with contextlib.suppress(RegionClosedError):  # it is no longer one of the open regions
                found.append(await region.stats())
        return found

    # ---------------------------------------------------------------------------------------------------------

    def _open_backend(self) -> WalBackend:
        if self._backend is None:
            raise RegionClosedError("the write-ahead log is not open", hint="open it in an `async with` block")
        self._binding.check()
        return self._backend

    def _marks_of(self, region: int) -> dict[int, int]:
        """Return each table's last marked sequence, if the region is open."""
        meta = self._metas.get(region)
        return {} if meta is None else {table: each.last_flushed for table, each in meta.tables.items()}

    async def _check_repeated_opening(
        self, known: Region[Payload], options: OpenOptions, marks: Mapping[int, int]
    ) -> None:
        """Check the options against a region whose engine keeps writing, flushing and marking.

        So `flushed` must be between the `marks` from before it was read, and the sequences from after that.
        """
        region = known.region
        if not options.skip_offsets <= self._skip_offsets[region]:
            raise ValueError(f"region {region} must be closed before skip_offsets can apply; call close_region")
        flushed = await read_flushed(options.flushed)
        meta = self._metas[region]
        if meta.lacking(flushed):
            if not await _is_still_owned(known):
                raise overtaken(region)
            raise ValueError(f"region {region} must be closed before flushed can apply; call close_region")
        if not options.is_loss_accepted:
            behind = {table: sequence for table, sequence in flushed.items() if sequence < marks.get(table, 0)}
            check_marks_are_flushed(meta, behind)

    async def _release(self, region: int) -> None:
        """Close a region. It stays listed after a cancellation, so that the next opening waits for its writes."""
        found = self._regions.get(region)
        if found is None:
            return
        cleaner = self._cleaners.get(region)
        if cleaner is not None:
            cleaner.cancel()
        await found.close()
        if cleaner is not None:
            await asyncio.wait([cleaner])
            del self._cleaners[region]
        del self._regions[region], self._metas[region]
        self._acknowledged[region] = found.sequences_before_change()

    def _start_cleaner(self, region: Region[Payload]) -> None:
        if self._clean_interval_s is not None:
            self._cleaners[region.region] = start_task(_clean_periodically(region, self._clean_interval_s))


def _check_options(where: object, codec: object, clean_interval_s: object, settings: object) -> None:
    if not isinstance(where, str) and not hasattr(where, "list_topics"):
        raise ConfigError(
            f"where must be an address or a URL, not {type(where).__name__}",
            hint='pass "HOST:PORT" for a broker, or "embedded:DIR" for a directory',
        )
    if not all(callable(getattr(codec, name, None)) for name in ("encode", "decode")):
        raise ConfigError(f"codec must be an object with the methods encode and decode, not {codec!r:.80}")
    if clean_interval_s is not None and not (isinstance(clean_interval_s, Real) and float(clean_interval_s) > 0):
        raise ConfigError(
            f"clean_interval_s must be a number above 0, not {clean_interval_s!r}", hint="None disables cleaning"
        )
    if not isinstance(settings, ClientSettings | None):
        raise ConfigError(f"settings must be a ClientSettings, not {type(settings).__name__}")


async def _is_still_owned(region: Region[Any]) -> bool:
    """Confirm the ownership of a region. Only a write reveals that another process has opened it since."""
    if region.is_usable:
        try:
            await region.write_snapshot()
        except ExactlogError:
            if region.is_usable:
                raise
    return region.is_usable


async def _clean_periodically(region: Region[Any], interval_s: float) -> None:
    """Clean a region periodically until it is closed or fenced. Log failures and retry next time."""
    while region.is_usable:
        await asyncio.sleep(interval_s)
        try:
            await region.clean()
        except (RegionFenced, RegionClosedError) as error:
            _log.info("%s", error)
        except ExactlogError as error:
            _log.warning("region %s was not cleaned: %s", region.region, error)
