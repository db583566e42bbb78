"""Compares the entries that a subscription or a projection has delivered with the model."""

import re
from dataclasses import dataclass, field

from exactlog.core.journal.actions import Purge
from exactlog.errors import HeadLost
from tests.simulation.feeds.model import PartitionModel

_DOUBT = re.compile(r"cannot determine whether the append .* at offset (\d+) of \S+-(\d+) took effect")


@dataclass
class Delivery:
    """The entries of one partition. A position is an offset and a sequence number, so it sorts like an entry.

    Attributes:
        start: the first position that may be delivered.
        due_before: the offset before which the delivery must be complete. It must also be so up to its last entry.
        hides_purged_before: the events that were purged before this offset must be left out.
        may_hide_purged_before: those that were purged before this one may be.
        log_end: the end of the log after the delivery.
        guesses: whether the reader was allowed to assume an outcome for which no evidence is left.
    """

    model: PartitionModel
    found: list = field(default_factory=list)
    start: tuple = (0, 0)
    due_before: int = 0
    has_notices: bool = True
    hides_purged_before: int = 0
    may_hide_purged_before: int = 0
    log_end: int = 0
    is_trimmed: bool = False
    guesses: bool = False

    def finish(self, log_end):
        self.log_end = log_end
        self.is_trimmed = self.model.trimmed_to > 0

    def check(self, world, reader):
        found = set(self.found)
        reached = max([(self.due_before, 0), *found])
        missing = [entry for entry in self.model.entries if entry < reached and entry not in found]
        missing = [entry for entry in missing if self._is_due(entry) and not self._is_guessed(entry)]
        extra = [entry for entry in self.found if not self._is_allowed(entry) and not self._is_guessed(entry)]
        world.check(not missing, f"{reader} misses an event", missing)
        world.check(not extra, f"{reader} has a failed, purged or earlier event", extra)
        world.check(self.found == sorted(found), f"{reader} repeats or reorders events", self.found)
        world.counts["delivered events"] += len(found)

    def _is_selected(self, entry):
        return entry >= self.start and (self.has_notices or entry.seq_nr > 0)

    def _is_due(self, entry):
        before = self.log_end if self.is_trimmed else self.may_hide_purged_before
        return self._is_selected(entry) and not self.model.is_purged(entry, before=before)

    def _is_allowed(self, entry):
        model = self.model
        if not self._is_selected(entry) or entry.offset not in model.records:
            return False
        if self.is_trimmed and isinstance(model.records[entry.offset].action, Purge):
            # The notice of a failed purge is harmless if the journal's earlier events are purged anyway.
            return None in model.states(entry.key_id, entry.offset, self.log_end)
        return entry in model.entries and not model.is_purged(entry, before=self.hides_purged_before)

    def _is_guessed(self, entry):
        return self.guesses and self.model.lacks_evidence(entry.offset)


def doubted_append(error):
    """Return the partition and the offset of the append whose outcome an error calls unknown, or None."""
    match = _DOUBT.search(str(error)) if isinstance(error, HeadLost) else None
    return match and (int(match[2]), int(match[1]))
