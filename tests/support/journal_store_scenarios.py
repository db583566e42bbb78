"""Journals that cover every stored state and the effect of every action, for testing a replicator.

Each `Line` is one journal. It is replicated in two runs, so that the later actions apply to stored state. A copy under
another id is replicated in a single run.
"""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from exactlog.client.adapters import connect
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey, LogPosition
from exactlog.core.journal.payload import TextPayload
from exactlog.core.journal.rows import SnapshotRow
from exactlog.journal.stores.store_url import journal_store
from exactlog.testing.journal_store_contract.action_script import NOON_MS, ActionScript
from tests.support.replicated_store import rows_of_table

TOPIC = "aggregates"
PARTITIONS = 2
SIZE_OF_FIRST, SIZE = 5, 3
"""The segment size of the first run and of later runs. A journal keeps the size that it started with."""

Action = tuple
"""The name of an `ActionScript` method, followed by its arguments."""


class Line(NamedTuple):
    """One test case.

    Attributes:
        before: the actions of the first run.
        snapshots: the sequence numbers at which snapshots are then taken.
        then: the actions of the second run.
        head: the expected (seq_nr, delete_to, segment size) of the head row, or None if there is no row.
        events: the expected (seq_nr, segment) of each event row.
        snapshots_left: the snapshots that must remain.
    """

    name: str
    before: Sequence[Action] = ()
    snapshots: Sequence[int] = ()
    then: Sequence[Action] = ()
    head: tuple[int, int | None, int] | None = None
    events: Sequence[tuple[int, int]] = ()
    snapshots_left: Sequence[int] = ()


FIVE = tuple(("append", number) for number in range(1, 6))
FIVE_STORED = ((1, 0), (2, 0), (3, 0), (4, 1), (5, 1))

FIRST = Line(
    "A(3, none, 5)", before=[("append", 1, 2, 3)], head=(3, None, SIZE_OF_FIRST), events=((1, 0), (2, 0), (3, 0))
)
STORED = (
    Line("A(5, none, 3)", FIVE, head=(5, None, 3), events=FIVE_STORED),
    Line("A(5, 2, 3)", FIVE, then=[("delete", 2)], head=(5, 2, 3), events=FIVE_STORED[2:]),
    Line("A(5, none, 3) S(5)", FIVE, [5], head=(5, None, 3), events=FIVE_STORED, snapshots_left=[5]),
    Line("A(5, 5, 3)", FIVE, then=[("delete", 5)], head=(5, 5, 3)),
    Line("A(5, 5, 3) S(5)", FIVE, [5], then=[("delete", 5)], head=(5, 5, 3), snapshots_left=[5]),
    Line("A(5, 5, 3) S(2) S(5)", FIVE, [2, 5], then=[("delete", 5)], head=(5, 5, 3), snapshots_left=[2, 5]),
)
"""The possible stored states of a journal."""

EXPECTED = (
    Line("mark without an entry", then=[("mark",)]),
    Line("mark", [("append", 1)], then=[("mark",)], head=(1, None, 3), events=[(1, 0)]),
    Line("append without an entry", then=[("append", 1, 2, 3)], head=(3, None, 3), events=FIVE_STORED[:3]),
    Line("append", [("append", 1)], then=[("append", 2, 3)], head=(3, None, 3), events=FIVE_STORED[:3]),
    Line("delete without an entry", then=[("delete", 7)], head=(7, 7, 3)),
    Line("reset", [("delete", 7)], then=[("append", 8)], head=(8, 7, 3), events=[(8, 2)]),
    Line("delete", FIVE, then=[("delete", 2), ("delete", 4)], head=(5, 4, 3), events=[(5, 1)]),
    Line("no future", FIVE, then=[("delete", 9), ("append", 6)], head=(6, 5, 3), events=[(6, 1)]),
    Line("purge without an entry", then=[("purge",)]),
    Line("purge", [*FIVE, ("delete", 2)], [3], then=[("purge",)]),
    Line("from the beginning", FIVE, then=[("purge",), ("append", 1)], head=(1, None, 3), events=[(1, 0)]),
)
"""The effect of each action."""

LINES = (*STORED, *EXPECTED)


class StoreScenarios:
    """The journals of all cases, in a log and a store.

    Args:
        broker: a broker that has the topic.
        store: the URL of the store.
        replicate: replicates the whole log, given a segment size.
    """

    def __init__(self, broker, store, replicate):
        self._broker = broker
        self._store = store
        self._replicate = replicate
        self._changed_at = {}

    def fill(self):
        """Write and replicate all cases."""
        self._write([(FIRST.name, FIRST.before)])
        self._replicate(SIZE_OF_FIRST)
        self._write([(line.name, line.before) for line in LINES])
        self._replicate(SIZE)
        asyncio.run(self._take_snapshots())
        self._write([(line.name, line.then) for line in LINES])
        self._write([(at_once(line), [*line.before, *line.then]) for line in LINES])
        self._replicate(SIZE)

    def check(self):
        """Assert that the store matches every case."""
        heads, events, snapshots = asyncio.run(self._read())
        for line in (FIRST, *LINES):
            for key_id in (line.name, at_once(line)) if line is not FIRST else (line.name,):
                head = heads.pop(key_id, None)
                assert (head and (head.seq_nr, head.delete_to, head.segment_size)) == line.head, key_id
                assert events.pop(key_id, []) == [*line.events], key_id
                if head is not None:
                    assert head.place == self._changed_at[key_id], key_id
            assert snapshots.pop(line.name, []) == [*line.snapshots_left], line.name
        assert (heads, events, snapshots) == ({}, {}, {})

    def _write(self, journals):
        async def write():
            async with connect(f"kafka://{self._broker.bootstrap_servers}") as client:
                for key_id, actions in journals:
                    script = ActionScript(JournalKey(TOPIC, key_id))
                    for name, *numbers in actions:
                        record = getattr(script, name)(*numbers)
                        made = encode_action(record.key, record.action, timestamp_ms=record.timestamp_ms)
                        (produced,) = await client.produce(TOPIC, [made])
                        if name != "mark":
                            self._changed_at[key_id] = LogPosition(produced.partition, produced.offset)

        asyncio.run(write())

    async def _take_snapshots(self):
        async with journal_store(self._store) as store:
            for line in LINES:
                key = JournalKey(TOPIC, line.name)
                head = await store.head(key)
                for number in line.snapshots:
                    row = SnapshotRow(
                        seq_nr=number,
                        record_id=head.record_id,
                        place=head.place,
                        timestamp_ms=NOON_MS,
                        payload=TextPayload(f"state {number}"),
                    )
                    await store.save_snapshot(key, row)

    async def _read(self):
        """Return the head rows, event rows and snapshots by id, including rows that readers cannot see."""
        async with journal_store(self._store) as store:
            heads = {key_id: await store.head(JournalKey(TOPIC, key_id)) async for key_id in store.ids(TOPIC)}
        events, snapshots = {}, {}
        for key_id, *stored in await rows_of_table(self._store, "journal", "seq_nr, segment"):
            events.setdefault(key_id, []).append(tuple(stored))
        for key_id, number in await rows_of_table(self._store, "snapshot", "seq_nr"):
            snapshots.setdefault(key_id, []).append(number)
        return heads, events, snapshots


def at_once(line):
    """Return the id of the case's copy that is replicated in a single run."""
    return f"{line.name}, at once"
