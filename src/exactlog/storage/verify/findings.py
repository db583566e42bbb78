"""The findings of verification, with the severity, consequence and remedy of each kind.

`DAMAGE` and `HARMLESS` both mean corruption: a file has lost its original bytes. Harmless corruption loses no record,
because recovery skips or rebuilds the file. A `NOTE` is not corruption. It is a normal result of a crash, a running
broker, or copying a running broker's directory.
"""

from enum import StrEnum
from typing import Final

import msgspec

from exactlog.core.model.limits import FINDINGS_PER_TABLE_MAX
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP, RESTORE_WHOLE_BACKUP
from exactlog.storage.deltalog.close_marker import RESTORE_NEWEST_COMMITS, WITHOUT_NEWEST_COMMITS


class Severity(StrEnum):
    """The severity of a finding."""

    DAMAGE = "damage"
    HARMLESS = "harmless"
    NOTE = "note"


class Kind(StrEnum):
    """The kind of a finding. docs/reference/verify-and-repair.md explains each one."""

    # the delta log
    DELTA_LOG_MISSING = "delta-log-missing"
    COMMIT_DAMAGED = "commit-damaged"
    COMMITS_DIFFER = "commits-differ"
    VERSIONS_MISSING = "versions-missing"
    NEWEST_VERSIONS_MISSING = "newest-versions-missing"
    CHAIN_BROKEN = "chain-broken"
    TABLE_UNKNOWN = "table-unknown"
    START_REFUSED = "start-refused"
    CHECKPOINT_DIFFERS = "checkpoint-differs"
    CHECKPOINT_DAMAGED = "checkpoint-damaged"
    COPY_DAMAGED = "copy-damaged"
    COPY_LOST = "copy-lost"
    VERSIONS_LOST = "versions-lost"
    CHECKPOINT_AHEAD = "checkpoint-ahead"
    PACKING_UNFINISHED = "packing-unfinished"
    # the segments
    SEGMENT_MISSING = "segment-missing"
    BYTES_MISSING = "bytes-missing"
    BATCH_DAMAGED = "batch-damaged"
    OFFSETS_BROKEN = "offsets-broken"
    BYTES_CHANGED = "bytes-changed"
    LEADER_EPOCH_WRONG = "leader-epoch-wrong"
    RECORDS_DAMAGED = "records-damaged"
    MARKER_DAMAGED = "marker-damaged"
    STABLE_OFFSET_WRONG = "stable-offset-wrong"
    BYTES_LOST = "bytes-lost"
    BYTES_BEHIND = "bytes-behind"
    SEGMENT_UNNAMED = "segment-unnamed"
    SEGMENT_REMOVED = "segment-removed"
    # the indexes
    INDEX_DAMAGED = "index-damaged"
    INDEX_INCOMPLETE = "index-incomplete"
    # the commit journal
    JOURNALED = "journaled"
    JOURNAL_DAMAGED = "journal-damaged"
    JOURNAL_DIFFERS = "journal-differs"
    # the directories
    FILE_UNREADABLE = "file-unreadable"
    CATALOG_MISSING = "catalog-missing"
    CATALOG_DAMAGED = "catalog-damaged"
    CATALOG_UNFINISHED = "catalog-unfinished"
    PARTITION_MISSING = "partition-missing"
    PARTITION_FOREIGN = "partition-foreign"
    PARTITION_UNNAMED = "partition-unnamed"
    PARTITION_UNFINISHED = "partition-unfinished"
    TEMPORARY_FILE = "temporary-file"
    FOREIGN_FILE = "foreign-file"
    MORE_FINDINGS = "more-findings"


class Meaning(msgspec.Struct, frozen=True):
    """The fixed description of a kind of finding.

    Attributes:
        severity: its severity.
        why: its consequence or cause.
        next_step: what the operator should do.
        step_without_copy: replaces `next_step` for the transaction state, whose files are not in a backup.
    """

    severity: Severity
    why: str
    next_step: str
    step_without_copy: str = ""


_AT_START: Final = "nothing: the next startup cleans it up, and so does `exactlog log repair`"
_UNLESS_DELETED: Final = (
    f"{_AT_START}; but if another program may have deleted commit files, first run "
    "`exactlog log repair DATA_DIR --from SPARE` with a restored backup"
)

MEANINGS: Final[dict[Kind, Meaning]] = {
    # the delta log
    Kind.DELTA_LOG_MISSING: Meaning(
        Severity.DAMAGE, "the partition's records cannot be read without it", RESTORE_WHOLE_BACKUP
    ),
    Kind.COMMIT_DAMAGED: Meaning(
        Severity.DAMAGE,
        "the table's state is unknown from this version until the next checkpoint",
        REPAIR_FROM_BACKUP,
        RESTORE_WHOLE_BACKUP,
    ),
    Kind.COMMITS_DIFFER: Meaning(
        Severity.DAMAGE,
        "only one of them belongs to this table's history",
        "keep the one that matches the next version's prev_crc, and remove the other",
    ),
    Kind.VERSIONS_MISSING: Meaning(
        Severity.DAMAGE,
        "the table's state is unknown from these versions until the next checkpoint",
        REPAIR_FROM_BACKUP,
        RESTORE_WHOLE_BACKUP,
    ),
    Kind.NEWEST_VERSIONS_MISSING: Meaning(
        Severity.DAMAGE,
        "the partition stays offline, so that their records are not truncated",
        RESTORE_NEWEST_COMMITS,
        WITHOUT_NEWEST_COMMITS,
    ),
    Kind.CHAIN_BROKEN: Meaning(
        Severity.DAMAGE,
        "one of two adjacent versions is from another history, so later ones are untrusted until the next checkpoint",
        RESTORE_WHOLE_BACKUP,
    ),
    Kind.TABLE_UNKNOWN: Meaning(
        Severity.DAMAGE,
        "neither a broker nor a reader can open the partition",
        REPAIR_FROM_BACKUP,
        RESTORE_WHOLE_BACKUP,
    ),
    Kind.START_REFUSED: Meaning(
        Severity.DAMAGE, "the partition will stay offline", REPAIR_FROM_BACKUP, RESTORE_WHOLE_BACKUP
    ),
    Kind.CHECKPOINT_DIFFERS: Meaning(
        Severity.DAMAGE,
        "recovery would load this wrong state",
        "`exactlog log repair` removes it; please report this as a bug",
    ),
    Kind.CHECKPOINT_DAMAGED: Meaning(
        Severity.HARMLESS, "recovery skips it and takes longer", "`exactlog log repair` removes it"
    ),
    Kind.COPY_DAMAGED: Meaning(
        Severity.HARMLESS,
        "another copy of this version is valid and is read instead",
        "`exactlog log repair` removes it if every version in it has another copy",
    ),
    Kind.COPY_LOST: Meaning(
        Severity.NOTE,
        "a power cut lost it, and another copy of this version is read instead",
        "`exactlog log repair` removes it",
    ),
    Kind.VERSIONS_LOST: Meaning(
        Severity.NOTE,
        "a power cut lost writes that this flush mode does not sync",
        "nothing: the next startup continues without these versions",
    ),
    Kind.CHECKPOINT_AHEAD: Meaning(
        Severity.NOTE, "the checkpoint includes the missing commits; only reads as of those versions fail", "nothing"
    ),
    Kind.PACKING_UNFINISHED: Meaning(
        Severity.NOTE,
        "packing was interrupted or is in progress",
        "nothing: a broker finishes it when it opens the partition, and so does `exactlog log repair`",
    ),
    # the segments
    Kind.SEGMENT_MISSING: Meaning(
        Severity.DAMAGE, "acknowledged records are missing", REPAIR_FROM_BACKUP, RESTORE_WHOLE_BACKUP
    ),
    Kind.BYTES_MISSING: Meaning(
        Severity.DAMAGE, "acknowledged records are missing", REPAIR_FROM_BACKUP, RESTORE_WHOLE_BACKUP
    ),
    Kind.BATCH_DAMAGED: Meaning(
        Severity.DAMAGE, "reading these records fails", REPAIR_FROM_BACKUP, RESTORE_WHOLE_BACKUP
    ),
    Kind.OFFSETS_BROKEN: Meaning(
        Severity.DAMAGE,
        "reading these records returns wrong offsets or fails",
        REPAIR_FROM_BACKUP,
        RESTORE_WHOLE_BACKUP,
    ),
    Kind.BYTES_CHANGED: Meaning(
        Severity.DAMAGE, "the bytes have changed since they were committed", REPAIR_FROM_BACKUP, RESTORE_WHOLE_BACKUP
    ),
    Kind.LEADER_EPOCH_WRONG: Meaning(
        Severity.DAMAGE,
        "consumers and replicas rely on leader epochs to detect diverging logs",
        REPAIR_FROM_BACKUP,
        RESTORE_WHOLE_BACKUP,
    ),
    Kind.RECORDS_DAMAGED: Meaning(
        Severity.DAMAGE,
        "consumers fail at this batch; its checksum is valid, so it was produced this way",
        "skip this batch when consuming",
    ),
    Kind.MARKER_DAMAGED: Meaning(
        Severity.DAMAGE, "the outcome of a transaction is unknown", REPAIR_FROM_BACKUP, RESTORE_WHOLE_BACKUP
    ),
    Kind.STABLE_OFFSET_WRONG: Meaning(
        Severity.DAMAGE,
        "read_committed readers see records of open transactions, or miss committed ones",
        "read with read_uncommitted and filter out open transactions; please report this as a bug",
    ),
    Kind.BYTES_LOST: Meaning(
        Severity.NOTE,
        "a power cut lost writes that this flush mode does not sync",
        "nothing: the next startup drops those versions",
    ),
    Kind.BYTES_BEHIND: Meaning(Severity.NOTE, "a crash left them unpublished, or a broker is writing", _UNLESS_DELETED),
    Kind.SEGMENT_UNNAMED: Meaning(
        Severity.NOTE, "a crash left it unpublished, or a broker is writing", _UNLESS_DELETED
    ),
    Kind.SEGMENT_REMOVED: Meaning(
        Severity.NOTE, "it is kept until no checkpoint can need it", "nothing: the broker will remove it"
    ),
    # the indexes
    Kind.INDEX_DAMAGED: Meaning(
        Severity.HARMLESS,
        "results stay correct, but the first lookup takes longer",
        "`exactlog log repair` rebuilds it, and so does a broker when it next needs it",
    ),
    Kind.INDEX_INCOMPLETE: Meaning(
        Severity.NOTE, "the first lookup takes longer", "nothing: a broker rebuilds the rows when it next needs them"
    ),
    # the commit journal
    Kind.JOURNALED: Meaning(
        Severity.NOTE,
        "the data is safe in the commit journal; the broker crashed or is still writing",
        "nothing: the next startup replays it",
    ),
    Kind.JOURNAL_DAMAGED: Meaning(
        Severity.DAMAGE,
        "no broker can start, because acknowledged records may exist only in the commit journal",
        RESTORE_WHOLE_BACKUP,
    ),
    Kind.JOURNAL_DIFFERS: Meaning(
        Severity.DAMAGE,
        "the partition will stay offline, because it disagrees with the commit journal",
        RESTORE_WHOLE_BACKUP,
    ),
    # the directories
    Kind.FILE_UNREADABLE: Meaning(
        Severity.DAMAGE,
        "a broker would get the same error",
        "check the file's permissions and the disk's health",
    ),
    Kind.CATALOG_MISSING: Meaning(
        Severity.NOTE,
        "a broker started here would have no topics; this is normal if no broker has ever run here",
        f"if a broker has served this directory, {RESTORE_WHOLE_BACKUP}",
    ),
    Kind.CATALOG_DAMAGED: Meaning(Severity.DAMAGE, "no broker can start on this directory", RESTORE_WHOLE_BACKUP),
    Kind.CATALOG_UNFINISHED: Meaning(
        Severity.NOTE,
        "the next startup completes it or rolls it back",
        "nothing: verify again after the next startup, or when the broker is idle",
    ),
    Kind.PARTITION_MISSING: Meaning(
        Severity.DAMAGE,
        "all its records are missing",
        RESTORE_WHOLE_BACKUP,
    ),
    Kind.PARTITION_FOREIGN: Meaning(
        Severity.DAMAGE,
        "a broker will not open it",
        f"put this topic's own directory back if it was moved; otherwise {RESTORE_WHOLE_BACKUP}",
    ),
    Kind.PARTITION_UNNAMED: Meaning(
        Severity.NOTE,
        "a broker will not serve it",
        f"nothing if exactlog.log created it; remove it if its topic was deleted; otherwise {RESTORE_WHOLE_BACKUP}",
    ),
    Kind.PARTITION_UNFINISHED: Meaning(
        Severity.NOTE, "the next startup completes it or rolls it back", "nothing: verify again after the next startup"
    ),
    Kind.TEMPORARY_FILE: Meaning(Severity.NOTE, "a crash left it, or a broker is writing", _AT_START),
    Kind.FOREIGN_FILE: Meaning(Severity.NOTE, "it is ignored and never removed", "nothing"),
    Kind.MORE_FINDINGS: Meaning(
        Severity.NOTE, "the list is limited in length", "fix the listed findings and verify again"
    ),
}


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """One result of verification.

    Attributes:
        severity: determined by the kind.
        kind: the kind of problem.
        version: the delta version concerned, if any.
        file: the path, relative to the verified directory.
        position: the byte position in the file, or None if the finding concerns the whole file.
        message: the observed state, the expected state, and the consequence.
        next_step: what the operator should do.
    """

    severity: Severity
    kind: Kind
    version: int | None
    file: str
    position: int | None
    message: str
    next_step: str = msgspec.field(name="next")

    @property
    def is_damage(self) -> bool:
        """Whether the finding is corruption, harmless or not."""
        return self.severity is not Severity.NOTE


def make_finding(
    kind: Kind, file: str, message: str, *, version: int | None = None, position: int | None = None
) -> Finding:
    """Build a finding with the severity, consequence and next step of its kind."""
    meaning = MEANINGS[kind]
    return Finding(
        severity=meaning.severity,
        kind=kind,
        version=version,
        file=file.encode(errors="replace").decode(),  # an unknown file's name may not be UTF-8
        position=position,
        message=f"{message}; {meaning.why}",
        next_step=meaning.next_step,
    )


class Findings:
    """Collects the findings for one directory. Beyond `FINDINGS_PER_TABLE_MAX`, they are only counted."""

    def __init__(self) -> None:
        self._damage: list[Finding] = []
        self._notes: list[Finding] = []
        self._unlisted = 0

    def add(self, finding: Finding) -> None:
        listed = self._damage if finding.is_damage else self._notes
        if len(listed) < FINDINGS_PER_TABLE_MAX:
            listed.append(finding)
        else:
            self._unlisted += 1

    def all(self) -> tuple[Finding, ...]:
        """Return corruption first, then notes, in the order found. A final entry counts the unlisted findings."""
        listed = (*self._damage, *self._notes)
        if not self._unlisted:
            return listed
        return (*listed, make_finding(Kind.MORE_FINDINGS, "", f"{self._unlisted} more findings are not listed"))


class OpenTransaction(msgspec.Struct, frozen=True):
    """A transaction that is open at the newest version."""

    producer_id: int
    producer_epoch: int
    first_offset: int


class TableReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of verifying one partition.

    Attributes:
        path: the partition's directory.
        topic, partition, topic_id: from its metadata. Without readable metadata, the first two come from the directory
            name.
        flush_mode: the mode of the newest version, which determines what a power cut may have lost.
        version: the newest version whose table state is known, or None.
        oldest_version: the start of the newest unbroken run of delta commits.
        log_start_offset, end_offset, bytes: the table's values at `version`.
        batches, records: the number of valid ones. A transaction marker counts as a batch but not as a record.
        open_transactions: those at the newest version. Empty if the producer state is unknown.
    """

    topic: str | None
    partition: int | None
    topic_id: str | None
    path: str
    flush_mode: str | None
    version: int | None
    oldest_version: int | None
    log_start_offset: int | None
    end_offset: int | None
    bytes: int
    batches: int
    records: int
    open_transactions: tuple[OpenTransaction, ...]
    findings: tuple[Finding, ...]


class VerificationReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of verifying a partition or a data directory.

    Attributes:
        tables: one report per partition.
        findings: the findings outside partitions, such as those about the catalog or unknown directories.
        damage: the number of findings that are corruption, including harmless ones. 0 means that verification passed.
        harmless: how many of those lose no data.
        notes: the number of findings that are not corruption.
    """

    tables: tuple[TableReport, ...]
    findings: tuple[Finding, ...]
    damage: int
    harmless: int
    notes: int


def summarise(tables: tuple[TableReport, ...], findings: tuple[Finding, ...] = ()) -> VerificationReport:
    """Combine partition reports and directory-level findings into one report."""
    found = [*findings, *(finding for table in tables for finding in table.findings)]
    damage = sum(finding.is_damage for finding in found)
    return VerificationReport(
        tables=tables,
        findings=findings,
        damage=damage,
        harmless=sum(finding.severity is Severity.HARMLESS for finding in found),
        notes=len(found) - damage,
    )
