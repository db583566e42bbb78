"""Plans the merge of new records into a table that holds the latest row of each key. It needs no particular format.

The table's files are small and sorted by key, and a merge rewrites only those in which a row changes. `upsert.order`
defines the latest record. A record without a key replaces nothing, so it is always added.

1. The export's tasks stage the records, and return a sample of their keys.
2. The driver divides the keys into ranges. A task applies each range, and rewrites the files that lie inside it.
3. A file that spans ranges must be rewritten only once. So those tasks only report its stale rows, and further tasks
   remove them.

The driver reads the footers of files, and never a row.
"""

import math
import time
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Sequence
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Final

from exactlog.core.log.commit_spans import SpanLookup
from exactlog.pipeline.export.table.events import truncated_offsets
from exactlog.pipeline.export.table.files import FileLayout, StoredFile, WrittenFile
from exactlog.pipeline.export.table.key_search import KeyRange, KeySearch
from exactlog.pipeline.export.table.rewrite import Rewrites, count_rows, rows_per_file
from exactlog.pipeline.export.table.target import MergeOutcome, make_directory
from exactlog.pipeline.export.upsert.key_columns import KeyColumns
from exactlog.pipeline.export.upsert.marks import Marks
from exactlog.pipeline.export.upsert.merge_task import Merge, Merged, MergePart, RowSet
from exactlog.pipeline.locations import Location

if TYPE_CHECKING:
    from exactlog.pipeline.export.upsert.key_versions import KeyVersion, KeyVersions

_STAGING: Final = "_exactlog/staging"
_ABANDONED_S: Final = 24 * 3600
"""The age at which a staged file or a mark cannot belong to a commit in progress."""
_ROWS_PER_RANGE_MIN: Final = 20_000
"""Writing fewer rows takes less time than step 3, which a merge of one range does not need."""


class Upserts:
    """Prepares the merges into one table.

    Attributes:
        staging: where the export's tasks write the new records.
        outcome: that of the last merge.
    """

    def __init__(self, table: Location, layout: FileLayout) -> None:
        checked = () if layout.style == "iceberg" else layout.partition_by  # Iceberg takes any partition value.
        self.staging = FileLayout(table.child(_STAGING), "staging", checked, layout.names, keys=layout.keys)
        if table.is_local:
            make_directory(Path(self.staging.root.path))
        self.outcome = MergeOutcome()
        self._marks = Marks(table)
        self._stored_search = KeySearch(layout.root, layout.names.key, layout.keys)
        self._marks_search = KeySearch(self._marks.folder, "key", layout.keys)
        self._accepts_mixed_keys = "schema-differs" in layout.options.accepted_losses
        self._key_versions: KeyVersions | None = None
        self._key_columns = KeyColumns(accepts_loss=self._accepts_mixed_keys)

    def merge(
        self,
        staged: Sequence[WrittenFile],
        files: Sequence[StoredFile],
        marks_id: int,
        rewrites: Rewrites,
        spans: SpanLookup | None,
    ) -> tuple[list[StoredFile], int]:
        """Write the files and marks that apply new records. Return the replaced files and the id of the new marks.

        Args:
            staged: the files of the new records.
            files: the table's files.
            marks_id: the table's marks.
            rewrites: runs the tasks, and receives the new files.
            spans: see `latest_records`.
        """
        self.outcome = MergeOutcome()
        if not staged:
            return [], marks_id
        truncated = truncated_offsets([event for file in staged for event in file.events])
        marks_id = self._marks.without(marks_id, truncated, rewrites.tasks)
        parts = self._parts(_key_ranges(staged, files, rewrites), staged, files, marks_id)
        merge = Merge(self._marks, spans, truncated, count_rows(files), len(parts), rewrites.has_feed)
        results = rewrites.run(merge.apply, parts)
        self._check_key_versions(results, files, rewrites)
        self._key_columns.check((result.key_columns for result in results), truncated, files, rewrites)
        if truncated and rewrites.has_feed:
            rewrites.run(merge.record_truncate, files)

        stale: dict[str, RowSet] = defaultdict(int)
        for result in results:
            for path, rows in result.stale.items():
                stale[path] |= rows
        replaced = {path for result in results for path in result.replaced}
        removed = [file for file in files if truncated or file.path in stale or file.path in replaced]
        rewrites.run(merge.remove_rows, [(file, stale[file.path]) for file in removed if file.path not in replaced])
        self.outcome = MergeOutcome(
            incomplete_rows=sum(result.incomplete for result in results),
            replaced_bytes=sum(file.size_bytes for file in removed),
            table_bytes=sum(file.size_bytes for file in files),
            unknown=[event for result in results for event in result.unknown],
        )
        marks = [file for result in results for file in result.marks]
        return removed, self._marks.add(marks_id, marks, rewrites.tasks)

    def vacuum(self, marks_id: int, *, retention_s: float, retained_ids: Collection[int] = ()) -> None:
        """Delete the marks that no retained version needs, and the staged files of killed runs."""
        now = time.time()
        self._marks.vacuum(marks_id, before_s=now - max(_ABANDONED_S, retention_s), retained_ids=retained_ids)
        abandoned = (file for file in self.staging.root.list_files() if file.mtime_ns < (now - _ABANDONED_S) * 1e9)
        self.staging.root.delete_files(file.base_name for file in abandoned)

    def _parts(
        self, ranges: Sequence[KeyRange], staged: Sequence[WrittenFile], files: Sequence[StoredFile], marks_id: int
    ) -> list[MergePart]:
        by_path = {file.path: file for file in files}
        staged_paths = [file.path for file in staged]
        new = KeySearch(self.staging.root, self.staging.names.key, self.staging.keys).of_files(staged_paths)
        self._stored_search = self._stored_search.of_files(list(by_path))
        self._marks_search = self._marks_search.of_files(self._marks.names(marks_id))
        parts = []
        for number, keys in enumerate(ranges):
            stored = self._stored_search.within(keys)
            own = [by_path[path] for path in stored.groups]
            keyless = new.of_files(staged_paths[number :: len(ranges)])
            parts.append(MergePart(keys, new.within(keys), stored, self._marks_search.within(keys), own, keyless))
        return parts

    def _check_key_versions(self, results: Sequence[Merged], files: Sequence[StoredFile], rewrites: Rewrites) -> None:
        if (open_lookup := rewrites.columns.open_lookup) is None:
            return
        from exactlog.pipeline.export.upsert.key_versions import KeyVersions  # noqa: PLC0415  only a registry needs it

        new: dict[str, set[KeyVersion]] = defaultdict(set)
        for result in results:
            for topic, versions in result.key_versions.items():
                new[topic] |= versions
        self._key_versions = self._key_versions or KeyVersions(open_lookup, accepts_loss=self._accepts_mixed_keys)
        self._key_versions.check(new, files, rewrites)


def _key_ranges(staged: Sequence[WrittenFile], files: Sequence[StoredFile], rewrites: Rewrites) -> list[KeyRange]:
    """Divide all keys into ranges whose new records fit a task's memory, and which keep the cores busy."""
    sample = sorted(each for file in staged for each in file.key_sample)
    if not sample:
        return [KeyRange()]
    ends = list(accumulate(size for _, size in sample))
    new_rows = count_rows(staged)
    table_rows = count_rows(files)
    written_rows = new_rows + min(table_rows, new_rows * rows_per_file(table_rows))
    for_speed = min(rewrites.tasks.cores, written_rows // _ROWS_PER_RANGE_MIN)
    for_memory = math.ceil(ends[-1] / rewrites.layout.options.bytes_per_task)
    count = min(max(for_speed, for_memory), len(sample))
    cuts = sorted({sample[bisect_right(ends, ends[-1] * number // count)][0] for number in range(1, count)})
    return [KeyRange(start, end) for start, end in zip([b"", *cuts], [*cuts, None], strict=True)]
