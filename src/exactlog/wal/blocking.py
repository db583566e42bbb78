"""A blocking API for the WAL. The async implementation runs on an event loop in a background thread."""

import asyncio
from collections.abc import Callable, Collection, Coroutine, Generator, Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import closing
from functools import partial
from typing import Any, Protocol, Self

from exactlog.concurrency.blocking_loop import BlockingLoop, BlockingWrapper, blocking_method
from exactlog.core.wal.bounds import Bound, Max, Min
from exactlog.core.wal.errors import RegionClosedError
from exactlog.core.wal.limits import SCAN_BATCH_ENTRIES
from exactlog.node.event_loop import new_event_loop
from exactlog.wal.applier import Written
from exactlog.wal.blocking_apply import BlockingApply
from exactlog.wal.entries import OnProgress, RegionStats, WalEntry
from exactlog.wal.region import Region
from exactlog.wal.region_opening import Flushed, read_flushed
from exactlog.wal.region_reader import check_batch_size

_READ_AHEAD = SCAN_BATCH_ENTRIES  # entries passed between the threads at a time


class SyncRegion(BlockingWrapper[Region[Any]]):
    """A `Region` with blocking methods. Several threads may use it."""

    sequence_num = blocking_method(Region[Any].sequence_num)
    mark_deleted = blocking_method(Region[Any].mark_deleted)
    drop_table = blocking_method(Region[Any].drop_table)
    write_snapshot = blocking_method(Region[Any].write_snapshot)
    plan_clean = blocking_method(Region[Any].plan_clean)
    clean = blocking_method(Region[Any].clean)
    stats = blocking_method(Region[Any].stats)

    def __init__(self, loop: BlockingLoop, region: Region[Any]) -> None:
        super().__init__(region, loop)
        self.region = region.region
        self.findings = region.findings

    @property
    def is_usable(self) -> bool:
        """See `Region`."""
        return self.original.is_usable and not self.loop.is_inherited

    @property
    def is_fenced(self) -> bool:
        """See `Region`."""
        return self.original.is_fenced

    @property
    def is_read_only(self) -> bool:
        """See `Region`."""
        return self.original.is_read_only

    def write(
        self,
        table: int,
        entries: Sequence[Any],
        *,
        expected_last: int | None = None,
        apply: Callable[[int], object] | None = None,
    ) -> int:
        """See `Region`. `apply` may block. It runs in the caller's thread, or in a new one if the caller has left."""
        write = partial(self.original.write, table, entries, expected_last=expected_last)
        return self.loop.wait(write()) if apply is None else BlockingApply(self.loop, apply).write(write)

    def write_batch(
        self, batch: Mapping[int, Sequence[Any]], *, apply: Callable[[Written], object] | None = None
    ) -> Written:
        """See `Region`. `apply` runs as in `write`."""
        write = partial(self.original.write_batch, batch)
        return self.loop.wait(write()) if apply is None else BlockingApply(self.loop, apply).write(write)

    def read(self, table: int, start: Bound = Min, end: Bound = Max) -> Iterator[WalEntry[Any]]:
        """See `Region`."""
        return self.loop.iterate(self.original.read(table, start, end), items_at_a_time=_READ_AHEAD)

    def scan(
        self,
        tables: Collection[int] | None = None,
        *,
        batch_size: int = SCAN_BATCH_ENTRIES,
        on_progress: OnProgress | None = None,
    ) -> Iterator[WalEntry[Any]]:
        """See `Region`. `on_progress` is called in the background thread.

        The scan reads one fetch ahead, so it can return entries that were marked after it began.
        """
        if on_progress is None:
            check_batch_size(batch_size)
            fetches = self.original._scan_fetches(tables)  # noqa: SLF001  it exists for this wrapper
            return _flattened(self.loop.iterate(fetches, items_at_a_time=1))
        entries = self.original.scan(tables, batch_size=batch_size, on_progress=on_progress)
        return self.loop.iterate(entries, items_at_a_time=_READ_AHEAD)

    def scan_batches(
        self,
        tables: Collection[int] | None = None,
        *,
        batch_size: int = SCAN_BATCH_ENTRIES,
        on_progress: OnProgress | None = None,
    ) -> Iterator[list[WalEntry[Any]]]:
        """See `Region`. `on_progress` is called in the background thread."""
        batches = self.original.scan_batches(tables, batch_size=batch_size, on_progress=on_progress)
        return self.loop.iterate(batches, items_at_a_time=1)


class AsyncWal(Protocol):
    """The part of `Wal` that `SyncWal` wraps, declared here to avoid a circular import."""

    async def __aenter__(self) -> object: ...
    async def close(self) -> None:
        """See `Wal`."""

    async def regions(self) -> list[int]:
        """See `Wal`."""

    async def open_region(
        self,
        region: int,
        *,
        create: bool,
        read_only: bool,
        skip_offsets: Collection[int],
        accept_loss: bool,
        flushed: Flushed | None,
    ) -> Region[Any]:
        """See `Wal`."""

    async def close_region(self, region: int) -> None:
        """See `Wal`."""

    async def stats(self) -> list[RegionStats]:
        """See `Wal`."""


class SyncWal:
    """A `Wal` with blocking methods, returned by `Wal.open_sync`."""

    def __init__(self, wal: AsyncWal) -> None:
        """Open a WAL."""
        self._wal = wal
        self._open()

    def _open(self) -> None:
        self._loop = BlockingLoop("exactlog-wal", closed=_closed, new_loop=new_event_loop, on_close=self._wal.close)
        try:
            self._loop.wait(self._wal.__aenter__())
        except BaseException:
            self._loop.close()
            raise
        self._loop.owner = self

    def __enter__(self) -> Self:
        if self._loop.is_closing:
            self._loop.close()  # waits for a close that a callback has begun
            self._open()
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """See `Wal`."""
        self._loop.close()

    def regions(self) -> list[int]:
        """See `Wal`."""
        return self._running().wait(self._wal.regions())

    def open_region(
        self,
        region: int,
        *,
        create: bool = False,
        read_only: bool = False,
        skip_offsets: Collection[int] = (),
        accept_loss: bool = False,
        flushed: Flushed | None = None,
    ) -> SyncRegion:
        """See `Wal`. A plain function in `flushed` runs in the caller's thread, so it may block."""
        loop = self._running()
        open_region = partial(
            self._wal.open_region,
            region,
            create=create,
            read_only=read_only,
            skip_offsets=skip_offsets,
            accept_loss=accept_loss,
        )
        if callable(flushed):
            return SyncRegion(loop, loop.guard.call(_open_with_callback, loop, open_region, flushed))
        return SyncRegion(loop, loop.wait(open_region(flushed=flushed)))

    def close_region(self, region: int) -> None:
        """See `Wal`."""
        self._running().wait(self._wal.close_region(region))

    def stats(self) -> list[RegionStats]:
        """See `Wal`."""
        return self._running().wait(self._wal.stats())

    def _running(self) -> BlockingLoop:
        if self._loop.is_closing:
            raise RegionClosedError("the write-ahead log is not open", hint="open it again with Wal.open_sync")
        return self._loop


def _flattened(lists: Generator[list[WalEntry[Any]]]) -> Iterator[WalEntry[Any]]:
    with closing(lists):
        for entries in lists:
            yield from entries


def _open_with_callback(
    loop: BlockingLoop, open_region: Callable[..., Coroutine[Any, Any, Region[Any]]], flushed: Callable[[], Any]
) -> Region[Any]:
    """Open a region on the loop, and call `flushed` in this thread when the opening needs its result."""
    requested: Future[Any] = Future()
    result: Future[Any] = Future()

    async def request() -> Mapping[int, int]:
        requested.set_result(None)
        await asyncio.wrap_future(result)
        return await read_flushed(result.result)

    opening = loop.submit(open_region(flushed=request))
    try:
        wait([requested, opening], return_when=FIRST_COMPLETED)
        if requested.done():
            result.set_result(flushed())
        return opening.result()
    finally:
        opening.cancel()  # if `flushed` has raised, or the caller was interrupted


def _closed() -> RegionClosedError:
    return RegionClosedError("the write-ahead log is closed")
