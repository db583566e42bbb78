"""The rows that a table may have, given the records that were written."""

from collections import defaultdict
from typing import NamedTuple

PARTITIONS = 2


class Row(NamedTuple):
    id: int
    shop: str | None
    total: float
    note: str | None


class Record(NamedTuple):
    """`number` counts the records in the order of their writing. A tombstone has no row."""

    number: int
    partition: int
    key: str
    row: Row | None


class Model:
    """A table has the result of a prefix of each partition, and no reader sees that prefix get shorter.

    A restore forks the log. A table then has a prefix of the old or of the new log. Only after a run has accepted the
    loss may it have both: some lost records, and then the new ones.
    """

    def __init__(self, *, is_upsert):
        self.records = []
        self.lost = []
        self.is_loss_accepted = False
        self._is_upsert = is_upsert
        self._fork = 0
        self._last_seen = defaultdict(lambda: [set()])

    def restore(self, count):
        """Note that the log has only its first `count` records left."""
        self._fork = count
        self.records, self.lost = self.records[:count], self.records[count:]

    def check(self, reader, partition, rows, required):
        """Check what one reader sees of a partition. It must include the `required` records, unless they are lost."""
        rows = sorted(rows)
        seen = f"the {reader} has {[row.id for row in rows]} in partition {partition}"
        # In an upsert, several prefixes can give the same rows.
        matches = [set(each) for each in self._histories(partition) if self._rows_of(each) == rows]
        assert matches, f"rows are lost, doubled or wrong: {seen}"
        matches = [each for each in matches if any(each >= last for last in self._last_seen[reader, partition])]
        assert matches, f"the table went back: {seen}"
        needed = {each for each in required if each.partition == partition} - set(self.lost)
        matches = [each for each in matches if each >= needed]
        assert matches, f"a successful pass left records out: {seen}"
        self._last_seen[reader, partition] = matches

    def _histories(self, partition):
        shared, lost, new = (
            [each for each in records if each.partition == partition]
            for records in (self.records[: self._fork], self.lost, self.records[self._fork :])
        )
        yield from _prefixes(shared)
        for before in _prefixes(lost):
            for after in _prefixes(new):
                if self.is_loss_accepted or not (before and after):
                    yield shared + before + after

    def _rows_of(self, records):
        latest = {each.key if self._is_upsert else each.number: each.row for each in records}
        return sorted(filter(None, latest.values()))


def _prefixes(records):
    return [records[:count] for count in range(len(records) + 1)]
