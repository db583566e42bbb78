"""The latest record of each key in the transaction log. A shard has two such tables: head and committed."""

from collections.abc import Callable, Iterable, Iterator, KeysView, ValuesView
from typing import Final

from exactlog.core.model.decisions import CoordinatorRecord, UnknownRecord
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import ProducerId
from exactlog.core.transaction.entry import TransactionEntry
from exactlog.core.transaction.transaction_record import AnyTransactionRecord, TransactionRecord

RECENT_IDS_MAX: Final = 1_000
_IDLE_RANKED_DIVISOR: Final = 10  # one sort ranks a tenth of the ids, so its cost for each expired id is constant


class TransactionTable:
    """Entries by transactional id. Entries are immutable, so the two tables can share them.

    Attributes:
        get: returns the entry of an id, or None. It is the dictionary's own method, for speed.
    """

    def __init__(self) -> None:
        self._entries: dict[str, TransactionEntry] = {}
        self.get: Callable[[str], TransactionEntry | None] = self._entries.get
        self._unknown: dict[bytes, bytes] = {}

    def __len__(self) -> int:
        return len(self._entries)

    def entries(self) -> ValuesView[TransactionEntry]:
        return self._entries.values()

    def replay(self, record: CoordinatorRecord) -> TransactionEntry | None:
        """Apply a record, and return its entry if it has one.

        Raises:
            InvariantError: the record belongs to another kind of coordinator.
        """
        if not isinstance(record, TransactionRecord):
            self._replay_unknown(record)
            return None
        entry = record.entry
        if entry is not None:
            self._entries[record.transactional_id] = entry
        else:
            self._entries.pop(record.transactional_id, None)
        return entry

    def _replay_unknown(self, record: CoordinatorRecord) -> None:
        if not isinstance(record, UnknownRecord):
            raise InvariantError(f"not a transaction coordinator record: {record!r}")
        self._unknown.pop(record.key, None)
        if record.value is not None:
            self._unknown[record.key] = record.value

    def live_records(self) -> Iterator[AnyTransactionRecord]:
        """Yield one record for each key that has a value. The table may change between two records."""
        for transactional_id in list(self._entries):
            if (entry := self._entries.get(transactional_id)) is not None:
                yield TransactionRecord(transactional_id, entry)
        for key, value in self._unknown.items():  # only loading changes them
            yield UnknownRecord(key, value)


class CommittedTransactions(TransactionTable):
    """The committed table. It finds the open and the recently changed ids without a scan of the old ones."""

    def __init__(self) -> None:
        super().__init__()
        self._candidates: dict[str, TransactionEntry] = {}  # the result of `open_and_recent`, and all changes since

    def replay(self, record: CoordinatorRecord) -> TransactionEntry | None:
        if not isinstance(record, TransactionRecord):
            self._replay_unknown(record)
            return None
        transactional_id, entry = record.transactional_id, record.entry
        self._candidates.pop(transactional_id, None)
        if entry is None:
            self._entries.pop(transactional_id, None)
        else:
            self._entries[transactional_id] = self._candidates[transactional_id] = entry
        return entry

    def open_and_recent(self) -> list[TransactionEntry]:
        """Return the entries with an open transaction, and the `RECENT_IDS_MAX` that changed last."""
        kept = select_open_and_recent(self._candidates.values())
        self._candidates = {entry.transactional_id: entry for entry in kept}
        return kept


def select_open_and_recent(entries: Iterable[TransactionEntry]) -> list[TransactionEntry]:
    """Keep the open entries and the `RECENT_IDS_MAX` newest, oldest first. A log's order is not that of its changes."""
    ranked = sorted(entries, key=_last_update_ms)
    return [entry for entry in ranked[:-RECENT_IDS_MAX] if entry.state.is_open] + ranked[-RECENT_IDS_MAX:]


class DecidedTransactions(TransactionTable):
    """The head table, with extra indexes by producer id and of open transactions.

    Attributes:
        open_ids: the ids whose transaction is ongoing or prepared.
        open_partitions: the total number of partitions in those transactions.
    """

    def __init__(self) -> None:
        super().__init__()
        self._by_producer_id: dict[ProducerId, str] = {}
        self._open: dict[str, None] = {}
        self.open_ids: KeysView[str] = self._open.keys()
        self.open_partitions = 0
        self._ranked: list[tuple[str, int]] = []  # idle ids with their last update, the longest idle last

    def take_longest_idle(self, count: int) -> list[TransactionEntry]:
        """Return up to `count` of the longest idle entries without an open transaction, for the caller to remove.

        The result is empty only if there is none. An earlier ranking stays valid, because an update only makes an entry
        newer.
        """
        found = self._take_ranked(count)
        if found or len(self._open) == len(self._entries):
            return found
        idle = [entry for entry in self._entries.values() if not entry.state.is_open]
        idle.sort(key=_last_update_ms)
        del idle[max(count, len(idle) // _IDLE_RANKED_DIVISOR) :]
        self._ranked = [(entry.transactional_id, entry.last_update_ms) for entry in reversed(idle)]
        return self._take_ranked(count)

    def _take_ranked(self, count: int) -> list[TransactionEntry]:
        found: list[TransactionEntry] = []
        while self._ranked and len(found) < count:
            transactional_id, last_update_ms = self._ranked.pop()
            entry = self._entries.get(transactional_id)
            if entry is not None and entry.last_update_ms == last_update_ms and not entry.state.is_open:
                found.append(entry)
        return found

    def by_producer_id(self, producer_id: ProducerId) -> TransactionEntry | None:
        """Return the entry that currently has this producer id, or None."""
        transactional_id = self._by_producer_id.get(producer_id)
        return None if transactional_id is None else self._entries.get(transactional_id)

    def replay(self, record: CoordinatorRecord) -> TransactionEntry | None:
        if not isinstance(record, TransactionRecord):
            self._replay_unknown(record)
            return None
        transactional_id, entry = record.transactional_id, record.entry
        before = self._entries.get(transactional_id)
        if before is None or entry is None or before.producer_id != entry.producer_id:
            self._change_producer(transactional_id, before, entry)
            return entry
        self._entries[transactional_id] = entry
        self.open_partitions += len(entry.partitions) - len(before.partitions)
        if entry.state.is_open:
            self._open[transactional_id] = None
        else:
            self._open.pop(transactional_id, None)
        return entry

    def _change_producer(
        self, transactional_id: str, before: TransactionEntry | None, entry: TransactionEntry | None
    ) -> None:
        """Apply a record that creates an id, deletes it, or changes its producer id."""
        if before is not None:
            self._by_producer_id.pop(before.producer_id, None)
            self._open.pop(transactional_id, None)
            self.open_partitions -= len(before.partitions)
        if entry is None:
            self._entries.pop(transactional_id, None)
            return
        self._entries[transactional_id] = entry
        self._by_producer_id[entry.producer_id] = transactional_id
        self.open_partitions += len(entry.partitions)
        if entry.state.is_open:
            self._open[transactional_id] = None


def _last_update_ms(entry: TransactionEntry) -> int:
    return entry.last_update_ms
