"""Writes a sample PostgreSQL store as SQL: `python -m tests.compatibility.write_postgres_fixture postgres_N.sql`.

`postgres_1.sql` has schema version 1 and must never be regenerated.
"""

import asyncio
import subprocess
import sys
from pathlib import Path

from exactlog.core.journal.events import Event
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import JournalKey, LogPosition
from exactlog.core.journal.payload import BinaryPayload, JsonPayload, TextPayload
from exactlog.core.journal.rows import SnapshotRow
from exactlog.journal.stores.store_url import journal_store
from exactlog.testing.journal_store_contract.action_script import NOON_MS, ActionScript, apply
from tests.peers.postgresql import PostgreSQL

SHORT, LONG = JournalKey("orders", "order-7"), JournalKey("orders", "long\0" + "x" * 600)
EVENTS = (
    Event(1, JsonPayload('{"placed":3}')),
    Event(2, TextPayload("ü \0 \uffff"), frozenset({"red"})),
    Event(3, BinaryPayload(b"\x00\xff")),
)


async def fill(store):
    script = ActionScript(SHORT)
    append = script.append(events=EVENTS, headers={"trace": "1"}, event_ids="abc", expire_after=ExpireAfter.of_ms(1))
    await apply(store, append, script.delete(1))
    await apply(store, ActionScript(LONG, offset=2).append(events=EVENTS[:2]))
    await store.topic("orders").partition(0).create_pointer(2, now_ms=NOON_MS)
    record_id, state = (await store.head(SHORT)).record_id, JsonPayload('{"sum":3}')
    snapshot = SnapshotRow(seq_nr=2, record_id=record_id, place=LogPosition(0, 1), timestamp_ms=NOON_MS, payload=state)
    await store.save_snapshot(SHORT, snapshot)


async def main(url):
    async with journal_store(url) as store:
        await fill(store)


if __name__ == "__main__":
    with PostgreSQL() as server:
        asyncio.run(main(server.url()))
        command = [server.programs / "pg_dump", "--schema=exactlog", "--column-inserts", "--no-owner", server.url()]
        lines = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()
    kept = [line for line in lines if line and not line.startswith(("--", "SET ", "SELECT pg_catalog", "\\"))]
    Path(sys.argv[1]).write_text("\n".join(kept) + "\n")
