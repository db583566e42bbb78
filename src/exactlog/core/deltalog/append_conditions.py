"""Evaluates conditional appends, and detects retries of earlier appends.

An append may carry conditions and an idempotency key:

    expected_version       holds if no later version exists or is being formed
    expected_origin_seq    a narrower fence: holds if this origin has appended nothing since
    txn_id                 a client-chosen key; repeating one of the last 10,000 returns the original result
    origin_id, origin_seq  a writer and its counter; a sequence that is not above the last is never appended

`DecidedIds` evaluates these against all accepted appends, published or not, and never modifies the table. Retries are
detected first, so a retry gets its original result even if its conditions no longer hold.
"""

from msgspec import UNSET, Struct, UnsetType

from exactlog.core.deltalog.checkpoint_format import OriginEntry, TxnIdEntry
from exactlog.core.deltalog.table_state import TableState
from exactlog.core.model.ids import DeltaVersion, Offset
from exactlog.core.model.limits import ORIGINS_PER_PARTITION_MAX, TXN_ID_LENGTH_MAX

NO_ORIGIN_SEQ = 0
"""The last sequence of an origin that has not appended yet."""


class AppendConditions(Struct, frozen=True, kw_only=True):
    """The conditions and idempotency keys of an append. Each is optional.

    Attributes:
        expected_version: the delta version that the writer expects to be the newest.
        txn_id: the client's idempotency key.
        payload_crc: the payload's CRC-32C as eight hex digits. Required with `txn_id` or `origin_seq`.
        origin_id: identifies a writer that numbers its appends. It must differ from the node id.
        origin_seq: the sequence of this append. The default is the origin's next one.
        expected_origin_seq: the sequence that the writer expects to be the origin's last, or 0 for none.
    """

    expected_version: int | None = None
    txn_id: str | None = None
    payload_crc: str | None = None
    origin_id: int | None = None
    origin_seq: int | None = None
    expected_origin_seq: int | None = None


class Committed(Struct, frozen=True):
    """The append is committed, by this attempt or an earlier one. `offset_end` is inclusive.

    The other outcomes are falsy, so `if outcome:` tests whether an append is committed.
    """

    version: int
    offset_start: int
    offset_end: int


class Conflicted(Struct, frozen=True):
    """A condition failed because another append came first. Nothing was appended.

    Both numbers are delta versions, or origin sequences if the condition was `expected_origin_seq`. A retry may use
    `actual` as its expected value.
    """

    expected: int
    actual: int

    def __bool__(self) -> bool:
        return False


class Superseded(Struct, frozen=True):
    """The origin has already appended a later sequence, so this one may be stored. Do not retry it."""

    origin_id: int
    origin_seq: int
    last_seq: int

    def __bool__(self) -> bool:
        return False


class PayloadDiffers(Struct, frozen=True):
    """The key was already used for a different payload, in `version`. Nothing was appended."""

    message: str
    version: int

    def __bool__(self) -> bool:
        return False


class InvalidConditions(Struct, frozen=True):
    """The conditions are invalid, so a retry cannot succeed."""

    message: str


class Accepted(Struct, frozen=True):
    """The append may proceed with this origin sequence. None means that it uses the node's own sequence."""

    origin_seq: int | None


Evaluation = Accepted | Committed | Conflicted | Superseded | PayloadDiffers | InvalidConditions


class DecidedIds:
    """The txn ids and origin sequences of all accepted appends, both in the table and in unpublished versions."""

    def __init__(self, table: TableState, *, node_id: int) -> None:
        self._table = table
        self._node_id = node_id
        self._txn_ids: dict[str, TxnIdEntry] = {}
        self._origins: dict[int, OriginEntry] = {}

    def evaluate(self, conditions: AppendConditions, *, closed_version: int, is_forming: bool) -> Evaluation:
        """Evaluate an append's conditions without changing any state.

        Args:
            closed_version: the newest version that accepts no more appends.
            is_forming: whether a later version is being formed. If so, any `expected_version` conflicts with it.
        """
        error = self._validate(conditions)
        if error is not None:
            return InvalidConditions(error)
        first = self._earlier_result(conditions)
        if first is not None:
            return first
        if conditions.expected_version is not None and (is_forming or conditions.expected_version != closed_version):
            return Conflicted(conditions.expected_version, closed_version + is_forming)
        if conditions.origin_id is None:
            return Accepted(None)
        last_seq = self._last_seq(conditions.origin_id)
        if conditions.expected_origin_seq is not None and conditions.expected_origin_seq != last_seq:
            return Conflicted(conditions.expected_origin_seq, last_seq)
        return Accepted(last_seq + 1 if conditions.origin_seq is None else conditions.origin_seq)

    def decide(self, conditions: AppendConditions, accepted: Accepted, committed: Committed) -> None:
        """Record an accepted append and its position, so that later appends are evaluated against it."""
        crc: str | UnsetType = UNSET if conditions.payload_crc is None else conditions.payload_crc
        version = DeltaVersion(committed.version)
        start, end = Offset(committed.offset_start), Offset(committed.offset_end)
        if conditions.txn_id is not None:
            self._txn_ids[conditions.txn_id] = TxnIdEntry(
                txn_id=conditions.txn_id, payload_crc=crc, version=version, offset_start=start, offset_end=end
            )
        if conditions.origin_id is not None and accepted.origin_seq is not None:
            self._origins[conditions.origin_id] = OriginEntry(
                origin_id=conditions.origin_id,
                last_seq=accepted.origin_seq,
                payload_crc=crc,
                version=version,
                offset_start=start,
                offset_end=end,
            )

    def forget_published(self) -> None:
        """Drop the entries of published versions, which the table now holds."""
        version = self._table.version
        self._txn_ids = {key: entry for key, entry in self._txn_ids.items() if entry.version > version}
        self._origins = {key: entry for key, entry in self._origins.items() if entry.version > version}

    def _validate(self, conditions: AppendConditions) -> str | None:
        if conditions.txn_id is not None and not 0 < len(conditions.txn_id) <= TXN_ID_LENGTH_MAX:
            return f"txn_id must have 1 to {TXN_ID_LENGTH_MAX} characters, not {len(conditions.txn_id)}"
        if conditions.payload_crc is None and (conditions.txn_id is not None or conditions.origin_seq is not None):
            return "txn_id and origin_seq require a payload checksum"
        if conditions.origin_id is None:
            if conditions.origin_seq is not None or conditions.expected_origin_seq is not None:
                return "origin_seq and expected_origin_seq require an origin_id"
            return None
        if conditions.origin_id == self._node_id:
            return f"origin_id {conditions.origin_id} is reserved for the node; choose another one"
        if conditions.origin_seq is not None and conditions.origin_seq <= NO_ORIGIN_SEQ:
            return f"origin_seq must be at least 1, not {conditions.origin_seq}"
        is_known = conditions.origin_id in self._origins or conditions.origin_id in self._table.origins
        if not is_known and len(self._table.origins) + len(self._origins) >= ORIGINS_PER_PARTITION_MAX:
            return (
                f"the partition has reached its limit of {ORIGINS_PER_PARTITION_MAX} origins; reuse an existing "
                "origin_id"
            )
        return None

    def _earlier_result(self, conditions: AppendConditions) -> Committed | Superseded | PayloadDiffers | None:
        """Return the outcome of an earlier attempt with the same key, if there was one."""
        if conditions.txn_id is not None:
            entry = self._txn_ids.get(conditions.txn_id) or self._table.txn_ids.get(conditions.txn_id)
            if entry is not None:
                return _result_of_retry(entry, conditions, f"txn_id {conditions.txn_id!r}")
        if conditions.origin_id is not None and conditions.origin_seq is not None:
            last = self._origin(conditions.origin_id)
            if last is not None and conditions.origin_seq == last.last_seq:
                return _result_of_retry(
                    last, conditions, f"sequence {conditions.origin_seq} of origin {conditions.origin_id}"
                )
            if last is not None and conditions.origin_seq < last.last_seq:
                return Superseded(conditions.origin_id, conditions.origin_seq, last.last_seq)
        return None

    def _origin(self, origin_id: int) -> OriginEntry | None:
        return self._origins.get(origin_id) or self._table.origins.get(origin_id)

    def _last_seq(self, origin_id: int) -> int:
        last = self._origin(origin_id)
        return NO_ORIGIN_SEQ if last is None else last.last_seq


def _result_of_retry(
    entry: TxnIdEntry | OriginEntry, conditions: AppendConditions, what: str
) -> Committed | PayloadDiffers:
    if entry.payload_crc is not UNSET and entry.payload_crc != conditions.payload_crc:
        return PayloadDiffers(
            f"{what} was already used for a different payload "
            f"(CRC {entry.payload_crc}, now {conditions.payload_crc}) "
            f"in version {entry.version}, offsets {entry.offset_start} to {entry.offset_end}",
            entry.version,
        )
    return Committed(entry.version, entry.offset_start, entry.offset_end)
