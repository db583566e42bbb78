"""The entries that a region must have, computed only from the calls and their results."""

from collections import Counter
from dataclasses import dataclass, field


@dataclass
class Promises:
    """The effects that a later read must show. The counters have a sequence for each table."""

    stored: Counter = field(default_factory=Counter)
    marked: Counter = field(default_factory=Counter)
    dropped: set = field(default_factory=set)

    def copy(self):
        return Promises(self.stored.copy(), self.marked.copy(), self.dropped.copy())


def raise_to(sequences, table, sequence):
    sequences[table] = max(sequences[table], sequence)


class Model:
    """One region. Every payload is unique, so it identifies its write.

    An engine flushes only entries that it has seen, so the model learns each entry before a clean-up can delete it.

    Attributes:
        durable: the promises that hold for every later opening.
        flushed: each table's last sequence in the files, which all engines share. No mark is above it.
        doomed: the tables for which a drop has begun, so that any of their entries may be marked.
    """

    def __init__(self, check):
        self.durable = Promises()
        self.flushed = Counter()
        self.doomed = set()
        self._check = check
        self._batches = []
        self._rejected = []
        self._payloads = {}  # by (table, sequence)
        self._keys = {}  # the inverse

    def new_batch(self, counts):
        """Return a write with this many entries for each table."""
        number = len(self._batches)
        batch = {table: [f"{number}.{table}.{i}".encode() for i in range(count)] for table, count in counts.items()}
        self._batches.append(batch)
        return batch

    def note_rejected(self, batch):
        self._rejected.append(batch)

    def note_stored(self, batch, last_sequences):
        for table, payloads in batch.items():
            for sequence, payload in enumerate(payloads, last_sequences[table] - len(payloads) + 1):
                self._note_entry(table, sequence, payload)

    def _note_entry(self, table, sequence, payload):
        key = (table, sequence)
        self._check(self._payloads.setdefault(key, payload) == payload, "two entries have one sequence", key)
        self._check(self._keys.setdefault(payload, key) == key, "an entry has two sequences", payload)
        raise_to(self.durable.stored, table, sequence)

    def check_read(self, entries, promised, wanted):
        """Check a complete read against the promises at its start. `wanted` has a range of sequences for each table."""
        offsets = [entry.offset for entry in entries]
        self._check(offsets == sorted(set(offsets)), "a read is not in log order", entries)
        for entry in entries:
            self._note_entry(entry.table, entry.sequence, entry.payload)
            self._check(entry.sequence in wanted.get(entry.table, ()), "a read exceeds its bounds", entry)
            self._check(entry.sequence > promised.marked[entry.table], "a read has a marked entry", entry)
            self._check(entry.table not in promised.dropped, "a read has an entry of a dropped table", entry)
        for table in wanted.keys() - self.doomed:
            found = [entry.sequence for entry in entries if entry.table == table]
            unflushed = range(self.flushed[table] + 1, max([promised.stored[table], *found]) + 1)
            missing = [sequence for sequence in unflushed if sequence in wanted[table] and sequence not in found]
            self._check(found == sorted(set(found)), "a table's entries are out of order", table, found)
            self._check(not missing, "a read lacks entries", table, missing)

    def check_writes(self):
        """Check the outcome of every write, after the last owner has replayed the region."""
        for batch in self._rejected:
            self._check(not self._is_seen(batch), "a rejected write is stored", batch)
        for batch in filter(self._is_seen, self._batches):
            for table in batch.keys() - self.doomed:
                keys = [self._keys.get(payload) for payload in batch[table]]
                is_whole = None not in keys and keys == [(table, keys[0][1] + i) for i in range(len(keys))]
                self._check(is_whole, "a write is not atomic", batch, keys)

    def _is_seen(self, batch):
        return any(payload in self._keys for payloads in batch.values() for payload in payloads)
