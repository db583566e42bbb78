"""Expires the snapshots of an Iceberg table, and deletes the files that no other snapshot needs."""

import math
import re
import time
from collections.abc import Iterator
from posixpath import basename
from typing import Final

from pyiceberg.table import Table
from pyiceberg.table.refs import SnapshotRefType
from pyiceberg.table.snapshots import Snapshot

from exactlog.pipeline.export.iceberg.manifests import Manifests
from exactlog.pipeline.export.table.target import TargetError
from exactlog.pipeline.locations import Location

_AGE: Final = "history.expire.max-snapshot-age-ms"
_COUNT: Final = "exactlog.history.max-snapshots"
_COUNT_MIN: Final = "history.expire.min-snapshots-to-keep"
_WHOLE_NUMBER: Final = re.compile(r"\s*\+?\d+\s*")
_DAY_MS: Final = 24 * 3600 * 1000
_EVERY_RUN: Final = "exactlog.history.expire-in-every-run"
_LIMITS: Final = {_AGE: str(_DAY_MS), _COUNT: "100"}
HISTORY_PROPERTIES: Final = _LIMITS | {_EVERY_RUN: "true"}
"""The history of a new table. The count bounds the cost of a commit, and applies until the owner sets another age."""

_SLACK: Final = 1.1
"""Waiting until the history is a tenth too long lets one commit expire many snapshots."""
_ORPHAN_AGE_S: Final = 7 * 24 * 3600
_EXPORTED_FILE: Final = re.compile(
    r"data/([^/=]+=[^/]*/)*part-\d+-[0-9a-f]{32}\.parquet|metadata/(snap-[-0-9a-f]+|[-0-9a-f]+-m\d+)\.avro"
)


def deletes_history(table: Table, *, is_following: bool) -> bool:
    """Return whether a run expires snapshots. `_LIMITS` are not the owner's choice, because exports set them."""
    if not _collects_garbage(table):
        return False
    if _EVERY_RUN in table.properties:
        return table.properties[_EVERY_RUN].lower() == "true"
    return is_following or (_AGE in table.properties and not _LIMITS.items() <= table.properties.items())


def retention_ms(table: Table) -> float:
    """Return the age at which a snapshot expires, which is infinite if it cannot be read."""
    text = table.properties.get(_AGE, str(5 * _DAY_MS))
    return int(text) if _WHOLE_NUMBER.fullmatch(text) else math.inf


def due_snapshots(table: Table) -> list[Snapshot]:
    """Return the snapshots to expire now. Raises `TargetError` if a limit cannot be read."""
    for name in (_AGE, _COUNT, _COUNT_MIN):
        if not _WHOLE_NUMBER.fullmatch(text := table.properties.get(name, "0")):
            raise TargetError(
                f"it deletes no history of {table.location()} until {name} is a whole number, not {text!r}"
            )
    return _beyond_history(table, 1) if _beyond_history(table, _SLACK) else []


def delete_unused(root: Location, table: Table, paths: set[str], manifests: Manifests) -> None:
    """Delete those of some files that are inside the table's directory, and that no snapshot needs."""
    needed = manifests.reachable(table, table.snapshots())
    manifests.retain(needed)
    if not _collects_garbage(table):
        return
    names = set(map(basename, needed))  # Another writer may spell a directory differently.
    inside = (path.removeprefix(f"{root.path}/") for path in paths if path.startswith(f"{root.path}/"))
    root.delete_files(path for path in inside if basename(path) not in names)


def old_files(root: Location) -> set[str]:
    """List the data files and manifests that are too old to belong to a commit in progress."""
    before_ns = (time.time() - _ORPHAN_AGE_S) * 1e9
    old = (file.path for file in root.list_files() if file.mtime_ns < before_ns)
    return {path for path in old if _EXPORTED_FILE.fullmatch(path.removeprefix(f"{root.path}/"))}


def _collects_garbage(table: Table) -> bool:
    return table.properties.get("gc.enabled", "true").lower() == "true"


def _kept_by_refs(table: Table, count_min: int, factor: float) -> Iterator[int]:
    """Yield the ids of the tagged snapshots, and of the history that each branch asks for."""
    by_id: dict[int | None, Snapshot] = {each.snapshot_id: each for each in table.snapshots()}
    now_ms = time.time() * 1000
    for ref in table.refs().values():
        yield ref.snapshot_id
        if ref.snapshot_ref_type == SnapshotRefType.TAG:
            continue
        missing = ref.min_snapshots_to_keep or count_min
        oldest_ms = math.inf if ref.max_snapshot_age_ms is None else now_ms - factor * ref.max_snapshot_age_ms
        snapshot = by_id.get(ref.snapshot_id)
        while snapshot is not None and (missing > 0 or snapshot.timestamp_ms >= oldest_ms):
            yield snapshot.snapshot_id
            missing -= 1
            snapshot = by_id.get(snapshot.parent_snapshot_id)


def _beyond_history(table: Table, factor: float) -> list[Snapshot]:
    newest_first = sorted(table.snapshots(), key=lambda each: each.timestamp_ms, reverse=True)
    count_min = int(table.properties.get(_COUNT_MIN, 1))
    count_max = len(newest_first)
    if retention_ms(table) == _DAY_MS:
        count_max = int(table.properties.get(_COUNT, count_max))
    oldest_ms = time.time() * 1000 - factor * retention_ms(table)
    kept = set(_kept_by_refs(table, count_min, factor))
    return [
        snapshot
        for rank, snapshot in enumerate(newest_first[count_min:], count_min)
        if snapshot.snapshot_id not in kept and (snapshot.timestamp_ms < oldest_ms or rank >= factor * count_max)
    ]
