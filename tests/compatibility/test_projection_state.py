"""A projection continues from a state of format 1 or 2, in a database and in a topic, and rejects a newer format."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from exactlog.client import NewRecord
from exactlog.errors import DecodeError
from exactlog.journal import FailedEvent, Journals

STATE = json.loads(Path(__file__).with_name("projection_1.json").read_text())


@pytest.fixture(params=["database", "topic"])
async def stored(request, tmp_path):
    """Return a function that stores entries, and returns their projection and the events that it will handle."""

    async def store(entries):
        client, database, handled = journals.parts.client, None, []
        topic_id = str((await client.describe_topic("accounts")).topic_id)
        entries = {key: text.replace("TOPIC_ID", topic_id) for key, text in entries.items()}
        if request.param == "topic":
            await client.create_topic("__projection-old", config={"cleanup.policy": "compact"})
            await client.produce(
                "__projection-old", [NewRecord(entries[key].encode(), key.encode()) for key in entries]
            )
        else:
            database = f"sqlite:///{tmp_path}/view.db"
            with closing(sqlite3.connect(tmp_path / "view.db")) as db, db:
                db.execute(STATE["table"])
                db.executemany("INSERT INTO exactlog_projections VALUES ('old', ?, ?)", entries.items())
        return journals.projection(
            "old", "accounts", lambda event, _: handled.append(event), database=database
        ), handled

    async with Journals.open("memory:") as journals:
        await journals["accounts", "ann"].append(["a1"])
        await journals["accounts", "ben"].append(["b1", "b2", "b3"])
        yield store


async def test_projection_continues_inside_an_append(stored):
    projection, handled = await stored(STATE["entries"])
    (status,) = await projection.status()
    assert status.problem == "stopped by KeyError at event 2 of journal 'ben'"
    assert status.set_aside == (FailedEvent(0, 0, "ann", 1, "ValueError"),)

    await projection.run(follow=False)

    assert [event.record.event for event in handled] == ["b2", "b3"]


async def test_newer_format_is_rejected(stored):
    projection, handled = await stored(STATE["entries"] | {"projection": '{"version":3}'})

    with pytest.raises(DecodeError, match="format version 3"):
        await projection.run(follow=False)
    assert handled == []


@pytest.mark.parametrize(
    ("keys", "events", "missed"), [(["projection"], ["b1", "b2", "b3"], 0), (["projection", "position/0"], ["b3"], 1)]
)
async def test_start_and_missed_events_of_format_2_are_kept(stored, keys, events, missed):
    entries = json.loads(Path(__file__).with_name("projection_2.json").read_text())
    projection, handled = await stored({key: entries[key] for key in keys})

    await projection.run(follow=False)

    assert [event.record.event for event in handled] == events
    assert (await projection.status())[0].missed == missed
