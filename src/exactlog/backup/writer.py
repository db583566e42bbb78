"""Appends cuts to a backup, and keeps other writers out.

A cut's data objects are stored first, and its manifest is created last, under the next number and only if that is free.
A crash between any two requests therefore leaves the earlier cuts whole.

Each writer has a random id. It stores the id in the catalog before it signs a manifest with it, and it continues a
backup only if the catalog knows the id in the newest manifest. That admits the next startup and the next leader of a
cluster. It excludes a deposed leader, a restored directory, and a copy of the directory that has fallen behind.
"""

import logging
import secrets
import threading
from collections.abc import Callable
from typing import Final
from uuid import UUID

from exactlog.backup.archive_location import ArchiveLocation
from exactlog.backup.cut import Cut, CutOutdatedError, PartitionCut, Progress
from exactlog.backup.errors import BackupConflictError, BackupUnavailableError, BackupUrlError
from exactlog.backup.object_store import PAGE, ObjectStore
from exactlog.backup.partition_copy import PartitionCopy
from exactlog.backup.pruning import prune
from exactlog.backup.reader import BackupReader
from exactlog.backup.uploader import Uploader
from exactlog.broker.backups import COMPLETE_SETTING
from exactlog.clouds.addresses import is_bucket_url
from exactlog.core.backup.backup_format import (
    CUTS,
    DATA,
    LABEL,
    LABEL_NAME,
    Extent,
    Manifest,
    PartitionEntry,
    StoredCatalog,
    encode_document,
    encode_manifest,
    print_cut_name,
)
from exactlog.core.backup.cut_times import date_after, is_repetition
from exactlog.core.backup.planning import find_unusable
from exactlog.core.deltalog.wrong_times import is_ahead
from exactlog.core.model.errors import DamageError
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.fs.filesystem import Filesystem

_logger = logging.getLogger(__name__)

_WRITERS_SETTING: Final = "backup_writers."
_WRITERS_REMEMBERED: Final = 16
_PAGES_PER_CHECK: Final = 3
_LOCAL_SETTINGS: Final = ("format_version", "owner_epoch", "startup", "boot_", _WRITERS_SETTING, COMPLETE_SETTING)
"""The prefixes of the catalog's settings that describe one directory, and so are not restored."""
_OTHER_PLACE: Final = "Use a new or empty directory or prefix."
_TAKE_OVER: Final = (
    "Use another URL. If this directory replaces the one that wrote the backup, stop both brokers and run "
    "`exactlog backup create URL --data-dir DIR --take-over`."
)


class CancelledUploadError(Exception):
    """The writer was cancelled."""


def probe_for_cuts(store: ObjectStore) -> bool:
    """Return whether a location has cuts, before a broker starts empty. An empty bucket gets the backup's label.

    A proxy that responds to listings with a 200 and to downloads with a 404 looks exactly like an empty bucket. Only
    a listed object shows that the listings are the bucket's own, so this function creates one if there is none.

    Raises:
        BackupUnavailableError: the location cannot be read, or the label cannot be written and read back.
    """
    reader = BackupReader(store)
    numbers, _ = reader.page()
    if numbers or not is_bucket_url(store.url):
        return bool(numbers)
    if store.is_empty():
        store.create(LABEL_NAME, LABEL)
        if store.read_confirmed(LABEL_NAME) is None:
            raise BackupUnavailableError(
                f"{store.url} seems empty, but does not list {LABEL_NAME} after it was written",
                hint="Check that no proxy responds in place of the bucket.",
            )
    numbers, _ = reader.page()  # again, because the first listing may have been a proxy's page
    return bool(numbers)


class BackupWriter:
    """Writes the cuts of one data directory. Calls block and must not overlap, except for `cancel`.

    Attributes:
        newest: the newest cut that the writer has seen or written.
        has_lost_cuts: whether the location has lost the backup that this directory wrote, and has not regained it.

    Args:
        takes_over: whether to continue a backup of the same cluster that another directory wrote.
        allows_format_2: returns whether every broker that may continue the backup can read format 2.
    """

    def __init__(
        self,
        store: ObjectStore,
        filesystem: Filesystem,
        catalog: Catalog,
        *,
        takes_over: bool = False,
        allows_format_2: Callable[[], bool] = lambda: True,
    ) -> None:
        self.newest: Manifest | None = None
        self.has_lost_cuts = False
        self._checked_until = ""
        self._store = store
        self._reader = BackupReader(store)
        self._filesystem = filesystem
        self._catalog = catalog
        self._takes_over = takes_over
        self._allows_format_2 = allows_format_2
        self._cancelled = threading.Event()
        self._uploader = Uploader(store, before_request=self._check_cancelled)
        self._series = secrets.token_hex(8)
        self._is_open = False
        self._copies: dict[tuple[UUID, int], PartitionCopy] | None = None
        """None until they have been loaded from the newest cut."""
        self._stored_catalog: tuple[StoredCatalog, Extent] | None = None

    @property
    def uploaded_bytes(self) -> int:
        """The bytes that this writer has uploaded or is about to. Any thread may read it."""
        return self._uploader.added_bytes

    def cancel(self) -> None:
        """Make the running call, and all later ones, fail before their next write."""
        self._cancelled.set()

    def open(self) -> None:
        """Find the newest cut, and check that this directory may continue the backup.

        Raises:
            BackupConflictError: it may not.
            BackupUrlError: the store ignores conditional writes.
            DamageError: the newest manifest is corrupt, so its writer is unknown.
        """
        self._is_open, self._copies, self._stored_catalog = False, None, None
        self._uploader.discard()
        numbers = self._reader.checked_span()
        if not numbers and not self._store.is_empty():
            self._check_label()
        if not numbers and not self.has_lost_cuts and (self.newest or self.load_complete_ms()):
            _logger.error(
                "the backup at %s has disappeared, so a new one begins; is its disk mounted?", self._store.url
            )
            self.has_lost_cuts = True
            self._series = secrets.token_hex(8)
        if not numbers and self.newest is not None:
            self.newest = None
            raise DamageError(
                f"all cuts at {self._store.url} have disappeared",
                hint="Check that its disk is mounted. The next cut begins a new backup there.",
            )
        self.newest = self._read_newest(numbers)
        if self.newest is not None:
            self._check_owner(self.newest)
            if self.newest.series != self._series:
                self.has_lost_cuts = False
            self._series = self.newest.series
        self._check_cancelled()
        if self._store.create(LABEL_NAME, LABEL) and self._store.create(LABEL_NAME, LABEL):
            raise BackupUrlError(
                f"{self._store.url} ignores conditional writes, so two brokers could overwrite each other's backup",
                hint="Use an S3 server that supports If-None-Match on PUT. For Google, write gs:// instead of s3://.",
            )
        self._uploader.number = numbers[-1] + 1 if numbers else 1
        self._is_open = True

    def write(self, cut: Cut, progress: Progress, *, follows_erasure: bool = False) -> Manifest:
        """Store a cut and return its manifest, which is the previous one if nothing has changed.

        Args:
            follows_erasure: whether keys were erased. Their records may have been only in segments that were trimmed.

        Raises:
            CutOutdatedError: the caller must take a new cut.
            ExactlogError, OSError: the cut may not be stored. A later call continues the upload.
        """
        if not self._is_open or not self._is_newest_current():
            self.open()
        if self._copies is None:
            self._copies = self._load_copies(cut)
            self._check_some_objects()
        known = self._copies
        copies = self._copies = {_key(each): known.get(_key(each)) or PartitionCopy() for each in cut.partitions}
        if follows_erasure or any(copies[_key(each)].has_erased_segment(each) for each in cut.partitions):
            # Any shared object may have a piece of that segment, and would keep it for as long as the rest is needed.
            self._uploader.flush()
            self._forget_unusable(self._extents(), self._store.sizes(DATA), forgets_shared=True)
        report = self._reporter(sum(copies[_key(each)].missing_bytes(each) for each in cut.partitions), progress)
        report()
        self._update_copies(cut, copies, report)
        newest = self.newest
        manifest = date_after(self._describe(cut, copies), newest, cut.doubt)
        if newest and is_repetition(manifest, newest):
            return newest
        self._uploader.flush()
        report()
        self._publish(manifest, max((copy.format_version for copy in copies.values()), default=1))
        return manifest

    def prune(self, *, before_ms: int | None, now_ms: int | None = None) -> None:
        """Delete the cuts that were superseded before a time, if one is given, and look for lost objects.

        Args:
            now_ms: the latest time that it may be. If the newest cut is dated after it, cuts count by their `clock_ms`.
        """
        if self._is_open and self.newest is not None and self._is_newest_current():
            self._check_cancelled()
            # Look first, because a lost object can make pruning fail until a newer cut replaces it.
            self._uploader.flush()
            self._check_some_objects()
            if before_ms is not None:
                is_behind = now_ms is not None and is_ahead(self.newest.time_ms, now_ms=now_ms)
                prune(self._reader, before_ms=before_ms, behind=self.newest if is_behind else None)

    def save_complete_ms(self, time_ms: int) -> None:
        """Record in the catalog that the backup has everything that was acknowledged before this time."""
        self._check_cancelled()
        self._catalog.put(COMPLETE_SETTING, f"{time_ms} {self._store.url}")

    def load_complete_ms(self) -> int | None:
        """Return the saved time without reading the backup, or None if none was saved for this location."""
        time_ms, _, url = (self._catalog.get(COMPLETE_SETTING) or "").partition(" ")
        return int(time_ms) if url == self._store.url else None

    # --- ownership ---

    def _read_newest(self, numbers: range) -> Manifest | None:
        try:
            return self._reader.manifest(numbers[-1]) if numbers else None
        except DamageError as error:
            hint = "Use another URL, or delete that manifest to continue from the cut before it."
            raise DamageError(str(error), hint=hint) from error

    def _check_label(self) -> None:
        """Check that a location with files but without cuts is meant for a backup."""
        if not self._store.exists(LABEL_NAME):
            raise BackupConflictError(f"{self._store.url} is not empty and holds no exactlog backup", hint=_OTHER_PLACE)
        if ArchiveLocation(self._store).exists:
            raise BackupConflictError(f"{self._store.url} holds an archive", hint=_OTHER_PLACE)

    def _check_owner(self, newest: Manifest) -> None:
        if newest.archive is not None:
            raise BackupConflictError(f"{self._store.url} holds an archive, which never changes", hint=_OTHER_PLACE)
        cluster_id = self._catalog.get("cluster_id")
        if newest.cluster_id != cluster_id:
            raise BackupConflictError(
                f"{self._store.url} holds a backup of cluster {newest.cluster_id}, but this is cluster {cluster_id}",
                hint="Give each broker or cluster its own URL. To serve that backup, stop the broker, move its data "
                "directory away, and run `exactlog backup restore URL --data-dir DIR --take-over`.",
            )
        if not self._takes_over and newest.writer not in self._known_writers(newest.series):
            raise BackupConflictError(f"another data directory writes the backup at {self._store.url}", hint=_TAKE_OVER)

    def _known_writers(self, series: str) -> list[str]:
        return (self._catalog.get(_WRITERS_SETTING + series) or "").split()

    def _is_newest_current(self) -> bool:
        """Return whether the newest cut is still the one that we know. Otherwise its objects may be gone."""
        if self.newest is None:
            return self._store.exists(LABEL_NAME) and not self._reader.span()
        if not self._reader.is_newest(self.newest.number):
            return False
        # A disk that is mounted late brings the earlier backup back, and that can end with the same number.
        return not self.has_lost_cuts or self._reader.manifest(self.newest.number).series == self._series

    def _publish(self, manifest: Manifest, format_version: int) -> None:
        writers = self._known_writers(self._series)
        if manifest.writer not in writers:
            # An upload of a dead writer can still arrive, so remember several. Never forget the newest cut's.
            newest = [] if self.newest is None else [self.newest.writer]
            kept = dict.fromkeys([*writers[-_WRITERS_REMEMBERED:], *newest, manifest.writer])
            self._catalog.put(_WRITERS_SETTING + self._series, " ".join(kept))
        self._check_cancelled()
        name = f"{CUTS}/{print_cut_name(manifest.number)}"
        content = encode_manifest(manifest, format_version=format_version)
        # After a lost response, the client's retry finds our own manifest.
        if not self._store.create(name, content) and self._store.read_confirmed(name) != content:
            self._is_open = False
            raise CutOutdatedError(f"another writer has stored cut {manifest.number}")
        self.newest = manifest
        self._uploader.number += 1

    def _check_cancelled(self) -> None:
        if self._cancelled.is_set():
            raise CancelledUploadError

    # --- contents ---

    def _load_copies(self, cut: Cut) -> dict[tuple[UUID, int], PartitionCopy]:
        """Find out what the newest cut already holds."""
        copies: dict[tuple[UUID, int], PartitionCopy] = {}
        if self.newest is None:
            return copies
        present = {partition.topic_partition[:]: partition for partition in cut.partitions}
        errors = []
        for entry in self.newest.partitions:
            partition = present.get((entry.topic, entry.partition))
            try:
                stored = None if partition is None else self._reader.partition(entry)
            except DamageError as error:
                errors.append(error)
                continue
            if partition is None or stored is None or stored.topic_id != partition.topic_id:
                continue
            copy = PartitionCopy(stored, entry.extent)
            is_continued = copy.is_history_of(self._filesystem, partition)
            if not cut.is_intact(partition.topic_partition):
                raise CutOutdatedError(f"{partition.topic_partition} was deleted")
            if is_continued:
                copy.forget_tail()
                copies[_key(partition)] = copy
            elif is_continued is False and stored.is_synced and not self._takes_over:
                raise BackupConflictError(
                    f"the backup at {self._store.url} has data of {partition.topic_partition} that this data "
                    "directory lacks, so the directory is an old copy or has lost records",
                    hint=_TAKE_OVER,
                )
        if errors:
            _logger.error("%s; the data of %d partition(s) is uploaded again", errors[0], len(errors))
        try:
            self._stored_catalog = self._reader.catalog(self.newest), self.newest.catalog
        except DamageError as error:
            _logger.error("%s; the catalog is uploaded again", error)
        return copies

    def _extents(self) -> list[Extent]:
        catalog = [] if self._stored_catalog is None else [self._stored_catalog[1]]
        return [*catalog, *(each for copy in (self._copies or {}).values() for each in copy.extents())]

    def _check_some_objects(self) -> None:
        """List a few pages of the objects in use. The next call continues there, so age does not add requests."""
        extents = self._extents()
        remaining = [each for each in extents if each.object > self._checked_until] or extents
        for _ in range(_PAGES_PER_CHECK):
            if not remaining:
                break
            just_before = min(each.object for each in remaining)[:-1]
            sizes = self._store.sizes(DATA, just_before, PAGE)
            self._checked_until = max(sizes) if len(sizes) == PAGE else "~"  # which sorts after every name
            listed = [each for each in remaining if each.object <= self._checked_until]
            remaining = [each for each in remaining if each.object > self._checked_until]
            if not listed or any(each.object not in sizes for each in listed):  # Objects are rarely lost alone.
                self._forget_unusable(extents, self._store.sizes(DATA))
                break
            self._forget_unusable(listed, sizes)
        if not remaining:
            self._checked_until = ""

    def _forget_unusable(self, extents: list[Extent], sizes: dict[str, int], *, forgets_shared: bool = False) -> None:
        missing, sparse = find_unusable(extents, sizes)
        if missing:
            _logger.error(
                "%d objects of the backup at %s are missing or truncated, such as %s/%s; the next cut replaces them",
                len(missing),
                self._store.url,
                DATA,
                min(missing),
            )
        unusable = missing | sparse
        if forgets_shared:
            unusable |= {each.object for each in extents if each.size != sizes.get(each.object)}
        for copy in (self._copies or {}).values():
            copy.forget_objects(unusable)
        if self._stored_catalog is not None and self._stored_catalog[1].object in unusable:
            self._stored_catalog = None

    def _update_copies(
        self, cut: Cut, copies: dict[tuple[UUID, int], PartitionCopy], report: Callable[[], None]
    ) -> None:
        outdated: CutOutdatedError | None = None
        for partition in cut.partitions:
            self._check_cancelled()
            copy = copies[_key(partition)]
            before = copy.extent
            try:
                copy.update(
                    self._filesystem, partition, self._uploader, report, allows_format_2=self._allows_format_2()
                )
            except CutOutdatedError as error:  # continue, because the next cut needs the other partitions too
                outdated = error
            except DamageError:
                if cut.is_intact(partition.topic_partition):
                    raise
                before = None
            if (before is None or copy.extent != before) and not cut.is_intact(partition.topic_partition):
                copies[_key(partition)] = PartitionCopy()
                outdated = CutOutdatedError(f"{partition.topic_partition} was deleted or went offline")
        if outdated is not None:
            raise outdated

    def _reporter(self, missing_bytes: int, progress: Progress) -> Callable[[], None]:
        """Return a function that reports the bytes that have arrived. A failed attempt may have left some queued."""
        first = self._uploader.done_bytes
        total = missing_bytes + self._uploader.added_bytes - first
        return lambda: progress(min(total, self._uploader.done_bytes - first), total)

    def _describe(self, cut: Cut, copies: dict[tuple[UUID, int], PartitionCopy]) -> Manifest:
        # The settings are read after the cut, so the producer ids that they reserve include all that the cut uses.
        settings = {
            name: text for name, text in self._catalog.settings().items() if not name.startswith(_LOCAL_SETTINGS)
        }
        catalog = StoredCatalog(topics=cut.topics, settings=settings)
        if self._stored_catalog is None or self._stored_catalog[0] != catalog:
            self._stored_catalog = catalog, self._uploader.add(encode_document(catalog))
        entries, size_bytes = [], 0
        for partition in cut.partitions:
            copy, (topic, index) = copies[_key(partition)], partition.topic_partition
            assert copy.extent is not None
            committing = dict(sorted(cut.committing.get(partition.topic_partition, {}).items()))
            entries.append(PartitionEntry(topic, index, copy.extent, tuple(committing), tuple(committing.values())))
            size_bytes += copy.size_bytes
        return Manifest(
            series=self._series,
            writer=self._uploader.writer,
            number=self._uploader.number,
            time_ms=cut.time_ms,
            wrong_times=cut.wrong_times,
            test_clock=cut.test_clock,
            cluster_id=settings["cluster_id"],
            leader_epoch=cut.leader_epoch,
            size_bytes=size_bytes,
            catalog=self._stored_catalog[1],
            partitions=tuple(entries),
        )


def _key(partition: PartitionCut) -> tuple[UUID, int]:
    return partition.topic_id, partition.topic_partition.partition
