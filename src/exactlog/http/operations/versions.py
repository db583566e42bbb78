"""Lists a partition's delta commits, and reads it as of a version or a time.

These read the commit files, so they run in a worker thread. A commit file can exist shortly before the broker has
acknowledged its version, so every result is limited to what the broker had committed at the start.
"""

import asyncio
from collections import deque
from pathlib import Path

from msgspec import UNSET

from exactlog.core.deltalog.commit_format import DeltaCommit
from exactlog.core.model.errors import VersionExpiredError, VersionUnknownError
from exactlog.core.model.ids import DeltaVersion, TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.http.caller import Caller
from exactlog.http.limits import RECORD_BYTES_PER_READ_MAX, size_of
from exactlog.http.models import Isolation, Version, VersionList
from exactlog.http.operations.log_scan import Found
from exactlog.http.operations.reads import Page, publish
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.deltalog.table_versions import TableVersions
from exactlog.storage.member_advice import correcting_advice
from exactlog.storage.offline.directory_reader import DirectoryReader, TableView
from exactlog.storage.partition.partition_log import PartitionLog


async def list_versions(caller: Caller, log: PartitionLog, *, limit: int, before: int | None = None) -> VersionList:
    """Return the newest commits below `before`."""
    await publish(log)
    newest = log.table.version
    last = newest if before is None else DeltaVersion(min(newest, before - 1))

    def work() -> VersionList:
        versions = TableVersions(DeltaLogFiles(caller.filesystem, log.directory), table=str(key), newest=last)
        commits = versions.commits(limit=limit, newest_first=True)
        return VersionList([_version_of(key, commit) for commit in commits], versions.oldest, newest)

    key = log.topic_partition
    return await asyncio.to_thread(work)


async def describe_version(caller: Caller, log: PartitionLog, version: int) -> Version:
    """Return one commit. Raise `VersionUnknownError` or `VersionExpiredError` if it does not exist."""
    listed = await list_versions(caller, log, limit=1, before=version + 1)
    if version > listed.version:
        raise VersionUnknownError(str(log.topic_partition), newest=listed.version)
    if not listed.versions:
        raise VersionExpiredError(str(log.topic_partition), oldest=max(listed.oldest_version, version + 1))
    return listed.versions[0]


async def read_as_of(
    caller: Caller,
    log: PartitionLog,
    start: str,
    *,
    isolation: Isolation,
    limit: int,
    version: int | None = None,
    timestamp_ms: int | None = None,
    skips_open: bool = False,
) -> Page:
    """Read the records that were visible at a version, or at a time if no version is given.

    With read_uncommitted, the states in the result are not meaningful.
    """
    await publish(log)
    newest = log.table.version
    if version is not None and version > newest:
        raise VersionUnknownError(str(log.topic_partition), newest=newest)
    high_watermark = log.high_watermark
    has_tail = log.table.next_offset < high_watermark
    level = IsolationLevel[isolation.upper()]
    bytes_max = caller.hold.reserve(RECORD_BYTES_PER_READ_MAX) if limit > 1 else 0

    def work() -> Page:
        reader = DirectoryReader(caller.filesystem)
        if timestamp_ms is None:
            view = reader.view(Path(log.directory), level, version=version)
        else:
            view = reader.view_at(Path(log.directory), level, timestamp_ms, has_tail=has_tail)
        end = min(_end_of(view, skips_open=skips_open), high_watermark)
        return _read_page(view, start, end, limit=limit, bytes_max=bytes_max, newest=newest)

    with correcting_advice(log.directory):
        return await asyncio.to_thread(work)


def _read_page(view: TableView, start: str, end: int, *, limit: int, bytes_max: int, newest: int) -> Page:
    first = int({"start": view.start_offset, "end": end}.get(start, start))
    next_offset = max(first, end)
    found: list[Found] = []
    size = 0
    for stored in view.read_stored(first, end, include_control=False):
        if len(found) == limit or (found and size >= bytes_max):
            next_offset = stored.record.offset
            break
        is_published = stored.delta_version is not None and stored.delta_version <= newest
        found.append(Found(stored.record, stored.batch, "committed", stored.delta_version if is_published else None))
        size += size_of(stored.record)
    if view.cutoff is None:
        return Page(found, next_offset, view.version, end)
    version = view.version
    if view.end_offset < view.table.bounds(version).end_offset:
        version -= 1  # A conditional append must not succeed with a version that the caller saw only in part.
    resume_offset = min(next_offset, view.cutoff.stable_offset)
    return Page(found, next_offset, min(version, newest), end, resume_offset)


def _end_of(view: TableView, *, skips_open: bool) -> int:
    """Return the end of a view's pages. With `skips_open`, they pass an open transaction if records follow it."""
    if view.cutoff is None:
        return view.end_offset
    stable_offset = view.cutoff.stable_offset
    if stable_offset < view.table.snapshot().log_start_offset:  # A read that needs the deleted records must fail.
        return view.end_offset
    if not skips_open:
        return min(stable_offset, view.end_offset)
    following = view.read(stable_offset, None, include_control=False)
    return stable_offset if next(following, None) is None else view.end_offset


async def read_newest_as_of(
    caller: Caller, log: PartitionLog, *, version: int, below: int | None, limit: int, bytes_max: int
) -> tuple[list[Found], bool]:
    """Return a version's last committed records below an offset, newest first, and whether older ones may exist."""
    end = (await read_as_of(caller, log, "end", isolation="read_committed", limit=1, version=version)).end_offset
    oldest = log.log_start_offset
    bytes_max = caller.hold.reserve(bytes_max)

    def work() -> tuple[list[Found], bool]:
        table = TableReader(caller.filesystem, log.directory)
        found: list[Found] = []
        high, step, size = end if below is None else min(end, below), limit, 0
        while high > oldest:  # markers and aborted records leave gaps, so the range grows until it fills a page
            low = max(oldest, high - step)
            last: deque[Found] = deque(maxlen=limit)
            for stored in table.read_stored(low, as_of_version=version, isolation=IsolationLevel.READ_COMMITTED):
                if stored.record.offset >= high:
                    break
                last.appendleft(Found(stored.record, stored.batch, "committed", stored.delta_version))
            for each in last:
                found.append(each)
                size += size_of(each.record)
                if len(found) == limit or size >= bytes_max:
                    return found, each.record.offset > oldest
            high, step = low, step * 4
        return found, False

    return await asyncio.to_thread(work)


def _version_of(key: TopicPartition, commit: DeltaCommit) -> Version:
    appends = commit.appends
    return Version(
        topic=key.topic,
        partition=key.partition,
        version=commit.version,
        timestamp=commit.timestamp,
        txn_id=commit.txn_id,
        adds=sum(operation.type == "add" for operation in commit.operations),
        removes=sum(operation.type == "remove" for operation in commit.operations),
        offset_start=appends[0].offset_start if appends else None,
        offset_end=appends[-1].offset_end if appends else None,
        added_bytes=sum(operation.size for operation in appends),
        idempotency_keys=[operation.txn_id for operation in appends if operation.txn_id is not UNSET],
        end_offset=commit.end_offset,
        last_stable_offset=commit.last_stable_offset,
        log_start_offset=commit.log_start_offset,
        leader_epoch=commit.leader_epoch,
        changes_metadata=commit.metadata is not UNSET,
    )
