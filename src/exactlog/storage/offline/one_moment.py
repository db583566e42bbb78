"""Views partitions at one present moment, so that they have all records of a transaction or none.

Partitions get their markers and publish their versions separately, so their newest states do not belong together. A
read as of a time does not have that problem, because all markers of a transaction carry one time.
"""

import logging
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.log.cutoff import Cutoff
from exactlog.core.model.errors import VersionExpiredError
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.record.batch_format import BatchHeader
from exactlog.storage.offline.directory_reader import DirectoryReader, TableView
from exactlog.storage.offline.time_travel import is_commit_marker

_log = logging.getLogger(__name__)

_SEARCHES_MAX: Final = 10


class _Part(Struct, frozen=True):
    """The records of a finished transaction in one partition. `marker` is None if it comes after the view."""

    producer_id: int
    first_offset: int
    end_offset: int
    marker: BatchHeader | None = None

    @property
    def transaction(self) -> tuple[int, int | None]:
        """The producer and the time of the outcome, which are the same in all partitions."""
        return self.producer_id, None if self.marker is None else self.marker.max_timestamp


def views_at_one_moment(reader: DirectoryReader, directories: Sequence[Path]) -> list[TableView]:
    """Return read_committed views that have at least the records which the reader's present views have."""
    present = [reader.view(directory, IsolationLevel.READ_COMMITTED) for directory in directories]
    # The time comes from the log, because the broker's clock may differ from this machine's.
    time_ms = max(_newest_time(reader, directory) for directory in directories)
    settled = _up_to_open_transactions(_settled_views(reader, directories, time_ms))
    # A record that has neither a version nor a stored time is in no read as of a time, but it must not be left out.
    return [view if view.end_offset >= now.end_offset else now for view, now in zip(settled, present, strict=True)]


def _newest_time(reader: DirectoryReader, directory: Path) -> int:
    table = reader.newest(directory)
    snapshot = table.snapshot()
    unpublished = [] if table is reader.table(directory) else table.commit(snapshot.version).timed_ranges
    return max([parse_timestamp(snapshot.timestamp), *(time_ms for _, _, time_ms in unpublished)])


def _settled_views(reader: DirectoryReader, directories: Sequence[Path], time_ms: int) -> list[TableView]:
    """Search for the time until two searches agree.

    A commit that has the time may reach the disk between the searches of two partitions. Records only ever become
    visible, so if two searches agree, all of their results were true at the instant between them.
    """
    views: list[TableView] = []
    for _ in range(_SEARCHES_MAX):
        earlier = [view.cutoff for view in views]
        reader.refresh()
        views = [reader.view_at(directory, IsolationLevel.READ_COMMITTED, time_ms) for directory in directories]
        if [view.cutoff for view in views] == earlier:
            return views
    _log.warning("the broker's commit time does not advance, so this read may show only a part of a transaction")
    return views


def _up_to_open_transactions(views: Sequence[TableView]) -> list[TableView]:
    """End each view at its oldest open transaction, as a consumer does, unless that cuts a committed one in two.

    A committed transaction can have records before that end, in any partition, and others that wait after it. The view
    is then extended over those. That can uncover a part of another transaction, so it is repeated until no end moves.
    """
    ends = [max(view.start_offset, _cutoff(view).stable_offset) for view in views]
    waiting = [
        (index, part)
        for index, view in enumerate(views)
        for part in _finished_parts(view, ends[index])
        if part.marker is None or is_commit_marker(view.table, part.marker)
    ]
    oldest_ms = min((part.marker.max_timestamp for _, part in waiting if part.marker is not None), default=None)
    recent = [
        [] if oldest_ms is None else list(_finished_parts(view, _stable_before(view, oldest_ms))) for view in views
    ]
    earlier: list[int] = []
    while ends != earlier:
        earlier = list(ends)
        shown = {
            part.transaction
            for parts, end in zip(recent, ends, strict=True)
            for part in parts
            if part.first_offset < end
        }
        for index, part in waiting:
            # A part without a marker has no time to compare, so it may belong to any transaction of its producer.
            if part.marker is None or part.transaction in shown or (part.producer_id, None) in shown:
                ends[index] = max(ends[index], part.end_offset)
    return [replace(view, end_offset=end) for view, end in zip(views, ends, strict=True)]


def _finished_parts(view: TableView, start_offset: int) -> Iterator[_Part]:
    unmarked: dict[int, _Part] = {}
    for header in view.table.headers(start_offset, view.end_offset, as_of_version=view.version):
        part = unmarked.get(header.producer_id)
        if header.is_control and part is not None:
            yield replace(unmarked.pop(header.producer_id), marker=header)
        elif header.is_transactional and not header.is_control:
            first_offset = header.base_offset if part is None else part.first_offset
            unmarked[header.producer_id] = _Part(header.producer_id, first_offset, header.next_offset)
    committed = {each.producer_id for each in _cutoff(view).open_transactions if each.is_committed}
    yield from (part for part in unmarked.values() if part.producer_id in committed)


def _stable_before(view: TableView, time_ms: int) -> int:
    """Return an offset below which every transaction had ended before a time."""
    try:
        version = view.table.version_at(time_ms - 1)
    except VersionExpiredError:
        return view.start_offset
    # The newest version may be provisional, and the last stable offset of that one ignores open transactions.
    return (
        view.table.bounds(version - 1).last_stable_offset if version > view.table.oldest_version else view.start_offset
    )


def _cutoff(view: TableView) -> Cutoff:
    assert view.cutoff is not None, "the view is as of a time"
    return view.cutoff
