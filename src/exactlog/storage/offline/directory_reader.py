"""The reader of partition directories for the table API, `exactlog log read` and Spark.

It takes no lock and writes nothing, so a broker may be running or may have crashed. It sees the published versions and
the acknowledged records after them. If a power cut has left some of those only in the commit journal, it replays the
commit journal in memory.
"""

import time
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.deltalog.log_path import parse_partition_directory_name
from exactlog.core.log.cutoff import Cutoff, OpenTransaction
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import ProducerEpoch, TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.core.record.record_format import Record
from exactlog.core.transaction.entry import TransactionEntry
from exactlog.core.transaction.states import PREPARE_COMMIT
from exactlog.core.transaction.transaction_record import TransactionRecord, decode_record
from exactlog.storage.deltalog.table_reader import StoredRecord, TableReader
from exactlog.storage.engines.commit_journal_replay import preview_commit_journal
from exactlog.storage.fs.filesystem import Filesystem, OsFilesystem
from exactlog.storage.fs.interrupts import raise_if_interrupt
from exactlog.storage.fs.overlay_filesystem import OverlayFilesystem
from exactlog.storage.fs.partition_links import resolve_log_path
from exactlog.storage.offline.time_travel import explaining_time, find_cutoff, open_among
from exactlog.storage.offline.unpublished_tail import Acknowledged, with_tail, written_end

_POLL_INTERVAL_S: Final = 0.01


class TableView(Struct, frozen=True):
    """The offsets of a table that one read sees. `version` may be the provisional version of the unpublished tail."""

    table: TableReader
    isolation: IsolationLevel
    version: int
    start_offset: int
    end_offset: int
    cutoff: Cutoff | None = None
    time_ms: int | None = None

    def read(self, from_offset: int, to_offset: int | None, *, include_control: bool) -> Iterator[Record]:
        """See `TableReader.read`."""
        return self._read(self.table.read, from_offset, to_offset, include_control=include_control)

    def read_stored(self, from_offset: int, to_offset: int | None, *, include_control: bool) -> Iterator[StoredRecord]:
        """See `TableReader.read_stored`."""
        return self._read(self.table.read_stored, from_offset, to_offset, include_control=include_control)

    def _read[T](self, read: Callable[..., T], from_offset: int, to_offset: int | None, *, include_control: bool) -> T:
        with explaining_time(self.table, self.time_ms):
            return read(
                from_offset,
                self.end_offset if to_offset is None else min(to_offset, self.end_offset),
                as_of_version=self.version,
                cutoff=self.cutoff,
                isolation=self.isolation,
                include_control=include_control,
            )


class DirectoryReader:
    """Opens tables on first use. Its methods take a partition's directory, and raise `DamageError` if it is corrupt.

    Args:
        on_damage: receives the error if acknowledged records are missing. Every valid batch is then read, so that a
            user can save it. Without it, the error is raised.
    """

    def __init__(
        self, filesystem: Filesystem | None = None, *, on_damage: Callable[[DamageError], None] | None = None
    ) -> None:
        self._filesystem = filesystem or OsFilesystem()
        self._on_damage = on_damage
        self._tables: dict[Path, TableReader] = {}
        self._with_tails: dict[Path, TableReader] = {}
        self._intact: set[Path] = set()
        """The partitions whose files were found to have all that the commit journal has."""
        self._caught_up: set[Path] = set()
        """The partitions that have published all that was written before the last refresh."""
        # These three have an entry for each data directory, because a partition can be a link into another one.
        self._acknowledged: dict[Path, Acknowledged] = {}
        self._overlays: dict[Path, OverlayFilesystem] = {}
        self._committing: dict[Path, dict[int, TransactionEntry]] = {}

    def table(self, directory: Path) -> TableReader:
        """Return the published versions."""
        if directory not in self._tables:
            try:
                table = self._tables[directory] = TableReader(self._filesystem, str(directory))
            except DamageError:
                if not self.replay(directory):
                    raise
            else:
                if table.lacks_bytes():
                    self.replay(directory)
        return self._tables[directory]

    def newest(self, directory: Path) -> TableReader:
        """Return the table, with its unpublished tail if that was read since the last refresh."""
        return self._with_tails.get(directory) or self.table(directory)

    def refresh(self) -> None:
        """Advance to the present. Existing views are not affected."""
        if self._overlays:  # A broker may have recovered the directory since.
            self._tables.clear()
        for cache in (self._with_tails, self._caught_up, self._acknowledged, self._overlays, self._committing):
            cache.clear()
        for table in self._tables.values():
            table.refresh()

    def forget(self, directory: Path) -> None:
        """Close a table that was deleted or replaced."""
        self._tables.pop(directory, None)
        self._with_tails.pop(directory, None)
        self._intact.discard(directory)

    def await_publication(self, directories: Collection[Path], *, timeout_s: float) -> None:
        """Wait until every batch now in the segments has a version. Views of the present then leave out later ones."""
        pending = [(table, written_end(table)) for table in map(self.table, directories)]
        deadline = time.monotonic() + timeout_s
        while pending := [(table, end) for table, end in pending if table.snapshot().next_offset < end]:
            if time.monotonic() >= deadline:
                return
            time.sleep(_POLL_INTERVAL_S)
            for table, _ in pending:
                table.refresh()
        self._caught_up.update(directories)

    def view(
        self, directory: Path, isolation: IsolationLevel, *, version: int | None = None, time_ms: int | None = None
    ) -> TableView:
        """Return a partition as of a version or a time, or with all acknowledged records.

        Raises:
            VersionExpiredError, VersionUnknownError: the version or time has expired, or does not exist yet.
        """
        if time_ms is not None:
            return self.view_at(directory, isolation, time_ms)
        table = self.table(directory) if version is not None else self._present(directory)
        bounds = table.bounds(version)
        end_offset: int = bounds.end_offset
        if isolation is IsolationLevel.READ_COMMITTED:
            end_offset = self.table(directory).bounds(version).last_stable_offset
            if table is not self.table(directory):
                still_open = open_among(table.headers(end_offset, None, as_of_version=bounds.version))
                end_offset = min((each.first_offset for each in still_open.values()), default=bounds.end_offset)
        return TableView(table, isolation, bounds.version, bounds.log_start_offset, end_offset)

    def reaching(self, directory: Path, end_offset: int) -> TableReader:
        """Return the table with its tail, for offsets that an earlier view has shown to be acknowledged."""
        if directory not in self._with_tails:
            self._with_tails[directory] = with_tail(self.table(directory), None)
        if self._with_tails[directory].snapshot().next_offset < end_offset:
            return self.acknowledged(directory)
        return self._with_tails[directory]

    def acknowledged(self, directory: Path) -> TableReader:
        """Return the table with all acknowledged records."""
        try:
            table = self._with_acknowledged_tail(directory)
        except DamageError as error:
            if self._on_damage is None:
                raise
            self._on_damage(error)
            table = with_tail(self.table(directory), None)
        self._with_tails[directory] = table
        return table

    def replay(self, directory: Path) -> bool:
        """Reopen a table as a replay of the commit journal would leave it. Return False if that is not possible."""
        resolved = self._resolve(directory)
        try:
            if resolved.parent not in self._overlays:
                overlay = OverlayFilesystem(self._filesystem)
                preview_commit_journal(overlay, str(resolved.parent))
                self._overlays[resolved.parent] = overlay
            self._tables[directory] = TableReader(self._overlays[resolved.parent], str(resolved))
        except (DamageError, OSError) as error:  # The caller reports what is wrong with the table itself.
            raise_if_interrupt(error)
            return False
        return True

    def _present(self, directory: Path) -> TableReader:
        if directory not in self._caught_up:
            return self.acknowledged(directory)
        if directory not in self._intact:  # After a power cut, the segments do not show that there is a tail.
            self.acknowledged(directory)
        return self.table(directory) if directory in self._intact else self.newest(directory)

    def _with_acknowledged_tail(self, directory: Path) -> TableReader:
        table = self.table(directory)
        if directory in self._intact and written_end(table) == table.snapshot().next_offset:
            return table
        resolved = self._resolve(directory)
        if resolved.parent not in self._acknowledged:
            self._acknowledged[resolved.parent] = Acknowledged(self._filesystem, resolved.parent)
        acknowledged = self._acknowledged[resolved.parent]
        try:
            table = acknowledged.extend(table, resolved.name)
        except DamageError:
            if not self.replay(directory):
                raise
            return acknowledged.extend(self.table(directory), resolved.name)
        if resolved.parent not in self._overlays:
            self._intact.add(directory)
        return table

    def _resolve(self, directory: Path) -> Path:
        return resolve_log_path(directory) if isinstance(self._filesystem, OsFilesystem) else directory

    # --- reads as of a time ---------------------------------------------------------------------------------------

    def view_at(self, directory: Path, isolation: IsolationLevel, time_ms: int, *, has_tail: bool = True) -> TableView:
        """Search the published versions, and consult the tail and the coordinator only if the result needs them.

        Args:
            has_tail: False if the caller knows that every acknowledged record has a version.
        """

        def search(table: TableReader) -> tuple[int, Cutoff, set[int]]:
            with explaining_time(table, time_ms):
                return find_cutoff(table, self.table(directory).bounds(as_of_timestamp=time_ms), time_ms, isolation)

        table = self.table(directory)
        version, cutoff, unmarked = search(table)
        if unmarked or (has_tail and cutoff.end_offset == table.snapshot().next_offset):
            table = self.acknowledged(directory)
            version, cutoff, unmarked = search(table)
        if unmarked and self._load_committing(directory):
            table = self.acknowledged(directory)
            version, cutoff, unmarked = search(table)
        decided = tuple(
            replace(each, is_committed=self._had_committed(directory, each, time_ms))
            if each.producer_id in unmarked
            else each
            for each in cutoff.open_transactions
        )
        cutoff = replace(cutoff, open_transactions=decided)
        return TableView(table, isolation, version, cutoff.start_offset, cutoff.end_offset, cutoff, time_ms)

    def _load_committing(self, directory: Path) -> bool:
        """Read the coordinator's commits that may lack markers, as after a crash. Return False if they were loaded.

        Tails must be read again afterwards, because the coordinator forgets a commit once its markers are written.
        """
        root = self._resolve(directory).parent
        if root in self._committing:
            return False
        latest: dict[bytes | None, bytes | None] = {}
        for name in self._filesystem.list_names(str(root)):
            parsed = parse_partition_directory_name(name)
            if parsed is not None and parsed.topic == TRANSACTION_STATE:
                latest.update((record.key, record.value) for record in self.acknowledged(root / name).read())
        records = (decode_record(key, value) for key, value in latest.items() if key is not None)
        entries = (record.entry for record in records if isinstance(record, TransactionRecord))
        self._committing[root] = {each.producer_id: each for each in entries if each and each.state is PREPARE_COMMIT}
        self._acknowledged.pop(root, None)
        return True

    def _had_committed(self, directory: Path, transaction: OpenTransaction, time_ms: int) -> bool:
        entry = self._committing[self._resolve(directory).parent].get(transaction.producer_id)
        if entry is None or entry.last_update_ms > time_ms:
            return False
        metadata = self.table(directory).metadata
        return entry.ends(TopicPartition(metadata.topic, metadata.partition), ProducerEpoch(transaction.producer_epoch))
