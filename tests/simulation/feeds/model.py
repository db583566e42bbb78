"""The meaning of one partition's committed actions. It shares only the record format with the library."""

import math
from collections import defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from exactlog.core.journal.actions import Append, Delete, Mark
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.keys import record_id_of


class Entry(NamedTuple):
    """An event with its unique text, or the notice of a purge, which has neither number nor text."""

    offset: int
    seq_nr: int
    key_id: str
    text: str | None

    @classmethod
    def of(cls, key_id, record):
        return cls(record.offset, record.seq_nr, key_id, record.event if record.seq_nr else None)


@dataclass
class Incarnation:
    start: int
    last_seq_nr: int = 0
    deleted_to: int = 0
    purged_at: float = math.inf
    events: list = field(default_factory=list)


class PartitionModel:
    """The history of a partition up to the offset `end`.

    Attributes:
        entries: the events and purges that took effect, in log order. An event maps to its incarnation.
        records: every action, by offset.
        journals: the current incarnation of each journal.
        versions: for each journal, the offset of each change and the events after it, or None after a purge.
        trimmed_to: the offset before which records may have been deleted.
    """

    def __init__(self, topic_partition):
        self.topic_partition = topic_partition
        self.end = 0
        self.trimmed_to = 0
        self.entries = {}
        self.records = {}
        self.journals = {}
        self.versions = defaultdict(list)

    def apply(self, record):
        action, key_id = record.action, record.key.id
        self.records[record.offset] = record
        if isinstance(action, Mark) or not self._holds(action.expect, self.journals.get(key_id)):
            return
        journal = self.journals.setdefault(key_id, Incarnation(record.offset))
        if isinstance(action, Append):
            self._append(journal, record)
        elif isinstance(action, Delete):
            if not journal.events:  # a delete that starts a journal sets its number
                journal.last_seq_nr = max(journal.last_seq_nr, action.to)
            journal.deleted_to = max(journal.deleted_to, min(action.to, journal.last_seq_nr))
        else:
            self.journals.pop(key_id).purged_at = record.offset
            self.entries[Entry(record.offset, 0, key_id, None)] = None
        live = [event for event in journal.events if event.seq_nr > journal.deleted_to]
        self.versions[key_id].append((record.offset, live if key_id in self.journals else None))

    def _append(self, journal, record):
        if not journal.events:
            journal.last_seq_nr = journal.deleted_to = record.action.range.first - 1
        for row in rows_of(record):
            if row.seq_nr > journal.last_seq_nr:
                event = Entry(record.offset, row.seq_nr, record.key.id, row.event.payload.content)
                journal.events.append(event)
                journal.last_seq_nr = row.seq_nr
                self.entries[event] = journal

    def _holds(self, expect, journal):
        actual = (False, None, None)
        if journal is not None:
            actual = (True, journal.last_seq_nr, record_id_of(self.topic_partition, journal.start))
        wanted = (expect.exists, expect.seq_nr, expect.record_id)
        return all(value in {None, found} for value, found in zip(wanted, actual, strict=True))

    def states(self, key_id, first_end, last_end):
        """Return each state that a journal had while the end of the log moved from one offset to another."""
        versions = self.versions.get(key_id, ())
        earlier = [None, *(events for offset, events in versions if offset < first_end)]
        return [earlier[-1], *(events for offset, events in versions if first_end <= offset < last_end)]

    def is_purged(self, entry, *, before):
        journal = self.entries.get(entry)
        return journal is not None and journal.purged_at < before

    def lacks_evidence(self, offset):
        """Return whether an append's rows are deleted, and the log has lost the start of its journal."""
        record = self.records[offset]
        return isinstance(record.action, Append) and any(
            journal.start < self.trimmed_to
            and journal.start < offset < journal.purged_at
            and journal.deleted_to >= record.action.range.first
            for entry, journal in self.entries.items()
            if journal is not None and entry.key_id == record.key.id
        )
