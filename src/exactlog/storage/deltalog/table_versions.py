"""Looks up a table's versions by number, by time, or by the offsets that they added.

A search reads O(log n) commits. Vacuum may run concurrently: a search that hits an expired version restarts on the
remaining ones, and a direct lookup raises an error that names the oldest remaining version.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, partial
from operator import itemgetter

from msgspec import Struct

from exactlog.core.deltalog.as_of import (
    VersionExpired,
    VersionFound,
    VersionUnknown,
    find_first_version,
    find_version,
    find_version_at,
)
from exactlog.core.deltalog.commit_format import DeltaCommit
from exactlog.core.deltalog.commit_times import TimedRange
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.log.commit_spans import UNKNOWN_SPAN, CommitSpan
from exactlog.core.model.errors import DamageError, VersionExpiredError, VersionUnknownError
from exactlog.core.model.ids import DeltaVersion, Offset, TimestampMs
from exactlog.storage.deltalog.files import DeltaLogFiles


class VersionBounds(Struct, frozen=True, gc=False):
    """A version's timestamp and offset range. `end_offset` is exclusive.

    All transactions below `last_stable_offset` had ended by that version.
    """

    version: DeltaVersion
    timestamp: str
    log_start_offset: Offset
    last_stable_offset: Offset
    end_offset: Offset


class TableVersions:
    """The versions of one table.

    Attributes:
        newest: the newest version that the reader has seen.
    """

    def __init__(self, delta_log: DeltaLogFiles, *, table: str, newest: DeltaVersion) -> None:
        self._delta_log = delta_log
        self._table = table
        self.newest = newest

    @property
    def oldest(self) -> DeltaVersion:
        """The oldest version that can still be read."""
        return self._delta_log.oldest_version

    def commits(self, *, limit: int | None, newest_first: bool) -> Iterator[DeltaCommit]:
        """Yield the existing delta commits lazily. `limit` restricts them to the newest ones.

        Raises:
            VersionExpiredError: a commit was vacuumed during the iteration.
        """
        newest, oldest = self.newest, self.oldest
        if limit is not None:
            oldest = DeltaVersion(max(oldest, newest - limit + 1))
        numbers: Iterable[int] = range(newest, oldest - 1, -1) if newest_first else range(oldest, newest + 1)
        for version in map(DeltaVersion, numbers):
            if self.has_commit(version):
                yield self.commit(version)

    def has_commit(self, version: int) -> bool:
        """Return whether a version's commit is listed. A readable version without one has a checkpoint."""
        return DeltaVersion(version) in self._delta_log.versions

    def commit(self, version: DeltaVersion) -> DeltaCommit:
        """Read the delta commit of a listed version.

        Raises:
            VersionExpiredError: it has been vacuumed since the listing.
            DamageError: it is corrupt.
        """
        try:
            return self._delta_log.read_commit(version)[0].commit
        except DamageError:
            if version < self.oldest:
                raise VersionExpiredError(self._table, oldest=self.oldest) from None
            raise

    def bounds(self, version: int) -> VersionBounds:
        """Return the offset bounds of a version.

        Raises:
            VersionExpiredError, VersionUnknownError: the version has expired or does not exist yet.
        """
        number = DeltaVersion(version)
        match find_version(number, oldest=self.oldest, newest=self.newest):
            case VersionExpired(oldest=oldest):
                raise VersionExpiredError(self._table, oldest=oldest)
            case VersionUnknown(newest=newest):
                raise VersionUnknownError(self._table, newest=newest)
            case VersionFound():
                return self._bounds(number)

    def at(self, timestamp_ms: int) -> DeltaVersion:
        """Return the version that was the newest at a time, in milliseconds since the Unix epoch.

        Raises:
            VersionExpiredError: the time is before the oldest readable version.
        """
        found = self._search(
            lambda: find_version_at(
                TimestampMs(timestamp_ms),
                oldest=self.oldest,
                newest=self.newest,
                timestamp_of=lambda version: parse_timestamp(self._bounds(version).timestamp),
            )
        )
        if isinstance(found, VersionExpired):
            raise VersionExpiredError(self._table, oldest=found.oldest)
        return found.version

    def times_around(self, timestamp_ms: int) -> tuple[int, int | None]:
        """Return the time of the last version up to a time, or 0, and that of the next version, or None."""
        later = self.first_where(lambda bounds: parse_timestamp(bounds.timestamp) > timestamp_ms)
        earlier = self.newest if later is None else later - 1
        before_ms = parse_timestamp(self.bounds(earlier).timestamp) if earlier >= self.oldest else 0
        return before_ms, None if later is None else parse_timestamp(self.bounds(later).timestamp)

    def first_from(self, log_start_offset: int) -> DeltaVersion:
        """Return the first version whose log start offset is at least the given one, or else the newest version."""
        found = self.first_where(lambda bounds: bounds.log_start_offset >= log_start_offset)
        return self.newest if found is None else found

    def first_added(self, version: int) -> Offset:
        """Return the first offset that this version or a later one added, which is the previous version's end.

        Raises:
            VersionExpiredError, VersionUnknownError: the version has expired or does not exist yet.
        """
        self.bounds(version)
        if version > self.oldest:
            return self.bounds(version - 1).end_offset
        if DeltaVersion(version) not in self._delta_log.versions:  # only its checkpoint exists
            raise VersionExpiredError(self._table, oldest=self.oldest + 1)
        return _first_added(self.commit(DeltaVersion(version)))

    def first_ending_after(self, offset: int) -> tuple[VersionBounds, DeltaCommit | None] | None:
        """Return the first version that ends after an offset, or None.

        Its commit is None if only a checkpoint exists.
        """
        version = self.first_where(lambda bounds: bounds.end_offset > offset)
        if version is None:
            return None
        return self._bounds(version), self.commit(version) if version in self._delta_log.versions else None

    def first_where(self, holds: Callable[[VersionBounds], bool]) -> DeltaVersion | None:
        """Return the first version for which a condition holds, or None. It must hold for all later ones too."""
        return self._search(
            lambda: find_first_version(
                oldest=self.oldest, newest=self.newest, holds=lambda version: holds(self._bounds(version))
            )
        )

    def commit_spans(
        self, offsets: Sequence[int], *, end_offset: int, now_ms: int, unpublished: Sequence[TimedRange] = ()
    ) -> list[CommitSpan]:
        """Return when each offset was committed. Ascending offsets are the fastest.

        Args:
            end_offset: the end of the log, including records without a version. Later offsets get `UNKNOWN_SPAN`.
            now_ms: the current time, which ends the span of a record with neither a time nor a version.
            unpublished: the times of the records without a version.
        """
        bounds = cache(self._bounds)

        def find(offset: int) -> tuple[int, Sequence[TimedRange], CommitSpan]:
            version, span = self._version_span(offset, bounds, now_ms)
            if version is None:
                return end_offset, unpublished, span
            times = self.commit(version).timed_ranges if self.has_commit(version) else []
            return bounds(version).end_offset, times, span

        spans = []
        same_version = range(0)
        times: Sequence[TimedRange] = ()
        version_span = UNKNOWN_SPAN
        for offset in offsets:
            if not 0 <= offset < end_offset:
                spans.append(UNKNOWN_SPAN)
                continue
            if offset not in same_version:
                version_end, times, version_span = self._search(partial(find, offset))
                same_version = range(offset, version_end)
            spans.append(_stored_span(times, offset) or version_span)
        return spans

    def _version_span(
        self, offset: int, bounds: Callable[[DeltaVersion], VersionBounds], now_ms: int
    ) -> tuple[DeltaVersion | None, CommitSpan]:
        """Return the version that added an offset, or None if it has none yet, and the span of all its records.

        If that version has expired, the oldest one takes its place, and the span has no start.
        """
        oldest, newest = self.oldest, self.newest
        version = find_first_version(oldest=oldest, newest=newest, holds=lambda each: bounds(each).end_offset > offset)
        until_ms = now_ms if version is None else parse_timestamp(bounds(version).timestamp)
        # Versions that were published together have one time, which says nothing about the start of the later ones.
        earlier = range(newest if version is None else version - 1, oldest - 1, -1)
        times = (parse_timestamp(bounds(DeltaVersion(each)).timestamp) for each in earlier)
        after_ms = next((each for each in times if each < until_ms), UNKNOWN_SPAN.after_ms)
        return version, CommitSpan(after_ms, until_ms)

    def _search[T](self, search: Callable[[], T]) -> T:
        while True:
            try:
                return search()
            except VersionExpiredError:
                continue  # vacuum has raised the oldest version, so search the rest

    def _bounds(self, version: DeltaVersion) -> VersionBounds:
        if version in self._delta_log.versions:
            commit = self.commit(version)
            return VersionBounds(
                version, commit.timestamp, commit.log_start_offset, commit.last_stable_offset, commit.end_offset
            )
        try:
            checkpoint = self._delta_log.read_checkpoint(version)
        except FileNotFoundError:
            self._delta_log.list_names()
            if version < self.oldest:
                raise VersionExpiredError(self._table, oldest=self.oldest) from None
            raise
        return VersionBounds(
            version,
            checkpoint.timestamp,
            checkpoint.log_start_offset,
            checkpoint.last_stable_offset,
            checkpoint.next_offset,
        )


class AddingVersions:
    """Maps ascending offsets to the commits that added them, reading each commit once."""

    def __init__(self, versions: TableVersions) -> None:
        self._versions = versions
        self._commit: DeltaCommit | None = None
        self._first_added = 0
        self._end_offset = 0  # the cached commit resolves offsets below this

    def of(self, offset: int) -> DeltaCommit | None:
        """Return the commit that added an offset, or None if it has expired."""
        if offset >= self._end_offset:
            self._find(offset)
        return self._commit if self._first_added <= offset else None

    def _find(self, offset: int) -> None:
        commit = self._following(offset)
        if commit is None:
            found = self._versions.first_ending_after(offset)
            if found is None or found[1] is None:
                self._commit, self._end_offset = None, offset + 1 if found is None else found[0].end_offset
                return
            commit = found[1]
        self._commit, self._end_offset = commit, commit.end_offset
        self._first_added = _first_added(commit)

    def _following(self, offset: int) -> DeltaCommit | None:
        """Step forward from the cached commit to the one that added an offset. Return None if that is impossible."""
        commit = self._commit
        try:
            while commit is not None and commit.end_offset <= offset:
                if not self._versions.has_commit(commit.version + 1):
                    return None
                commit = self._versions.commit(DeltaVersion(commit.version + 1))
        except VersionExpiredError:
            return None
        return commit


def _stored_span(times: Sequence[TimedRange], offset: int) -> CommitSpan | None:
    """Return the millisecond of an offset's group commit, or None if the ranges do not have it."""
    index = bisect_right(times, offset, key=itemgetter(1))
    if index == len(times):
        return None
    start_offset, _, time_ms = times[index]
    return CommitSpan(time_ms - 1, time_ms) if start_offset <= offset else None


def _first_added(commit: DeltaCommit) -> Offset:
    """Return the first offset that a commit appended, or its end offset if it appended nothing."""
    return commit.appends[0].offset_start if commit.appends else commit.end_offset
