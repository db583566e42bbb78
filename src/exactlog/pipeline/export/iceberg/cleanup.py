"""Expires the snapshots of an Iceberg table, and deletes the files that no other snapshot needs."""

import re
import time
from posixpath import basename
from typing import Final

from pyiceberg.table import Table
from pyiceberg.table.snapshots import Snapshot

from exactlog.pipeline.export.iceberg.manifests import Manifests
from exactlog.pipeline.locations import Location

_AGE: Final = "history.expire.max-snapshot-age-ms"
_COUNT: Final = "exactlog.history.max-snapshots"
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
    if _EVERY_RUN in table.properties:
        return table.properties[_EVERY_RUN].lower() == "true"
    return is_following or (_AGE in table.properties and not _LIMITS.items() <= table.properties.items())


def retention_ms(table: Table) -> int:
    return int(table.properties.get(_AGE, 5 * _DAY_MS))


def due_snapshots(table: Table) -> list[Snapshot]:
    """Return the snapshots to expire now. Tags and the heads of branches remain."""
    return _beyond_history(table, 1) if _beyond_history(table, _SLACK) else []


def delete_unused(root: Location, table: Table, paths: set[str], manifests: Manifests) -> None:
    """Delete those of some files that are inside the table's directory, and that no snapshot needs."""
    needed = manifests.reachable(table, table.snapshots())
    manifests.retain(needed)
    if table.properties.get("gc.enabled", "true").lower() != "true":
        return
    names = set(map(basename, needed))  # Another writer may spell a directory differently.
    inside = (path.removeprefix(f"{root.path}/") for path in paths if path.startswith(f"{root.path}/"))
    root.delete_files(path for path in inside if basename(path) not in names)


def old_files(root: Location) -> set[str]:
    """List the data files and manifests that are too old to belong to a commit in progress."""
    before_ns = (time.time() - _ORPHAN_AGE_S) * 1e9
    old = (file.path for file in root.list_files() if file.mtime_ns < before_ns)
    return {path for path in old if _EXPORTED_FILE.fullmatch(path.removeprefix(f"{root.path}/"))}


def _beyond_history(table: Table, factor: float) -> list[Snapshot]:
    newest_first = sorted(table.snapshots(), key=lambda each: each.timestamp_ms, reverse=True)
    count_min = int(table.properties.get("history.expire.min-snapshots-to-keep", 1))
    count_max = len(newest_first)
    if retention_ms(table) == _DAY_MS:
        count_max = int(table.properties.get(_COUNT, count_max))
    oldest_ms = time.time() * 1000 - factor * retention_ms(table)
    named = {ref.snapshot_id for ref in table.refs().values()}
    return [
        snapshot
        for rank, snapshot in enumerate(newest_first[count_min:], count_min)
        if snapshot.snapshot_id not in named and (snapshot.timestamp_ms < oldest_ms or rank >= factor * count_max)
    ]
