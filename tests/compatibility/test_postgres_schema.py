"""A PostgreSQL store of schema version 1 is complete and accepts writes."""

from datetime import date
from pathlib import Path

import pytest

from exactlog.journal.stores.store_url import journal_store
from exactlog.testing.journal_store_contract.action_script import ActionScript, apply, rows_of, seq_nrs
from tests.compatibility.write_postgres_fixture import EVENTS, LONG, SHORT

pytestmark = pytest.mark.peer


async def test_version_1_is_read_and_continued(postgresql):
    url = postgresql.create_database()
    postgresql.execute(Path(__file__).with_name("postgres_1.sql").read_text(), url=url)

    async with journal_store(url) as store:
        assert {key_id async for key_id in store.ids("orders")} == {SHORT.id, LONG.id}
        assert [(row.event, row.event_id, row.headers) for row in await rows_of(store, SHORT)] == [
            (EVENTS[1], "b", {"trace": "1"}),
            (EVENTS[2], "c", {"trace": "1"}),
        ]
        assert tuple(row.event for row in await rows_of(store, LONG)) == EVENTS[:2]
        assert {key_id async for key_id, _ in store.tagged_rows("orders", "red")} == {SHORT.id, LONG.id}
        assert [due.key async for due in store.due("orders", through=date.max)] == [SHORT]
        assert (await store.pointers("orders"))[0].offset == 2
        snapshot = await store.latest_snapshot(SHORT, record_id=(await store.head(SHORT)).record_id)
        assert (snapshot.seq_nr, snapshot.payload.content) == (2, '{"sum":3}')

        await apply(store, ActionScript(LONG, offset=3).append(3))
        assert await seq_nrs(store, LONG) == [1, 2, 3]
