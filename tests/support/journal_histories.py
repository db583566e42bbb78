"""Seeded histories of a few journals, written and read through calls that release 0.2.0 has too."""

import random
from contextlib import suppress

import msgspec

from exactlog.journal import Conflict, Envelope

IDS = [f"account-{number}" for number in range(6)]


async def write_history(journals, topic, seed, *, steps=60):
    choices = random.Random(seed)
    for step in range(steps):
        journal = journals[topic, choices.choice(IDS)]
        expect = choices.randint(1, 4)
        with suppress(Conflict):
            match choices.randrange(11):
                case 0:
                    await journal.purge()
                case 1:
                    await journal.purge(expect=expect)
                case 2:
                    await journal.delete(expect)
                case 3:
                    await journal.append([step], expect)
                case 4:
                    async with journals.transaction() as transaction:
                        transaction.append(journals[topic, "ledger"], [step], event_ids=[f"{seed}-{step}"])
                        transaction.append(journal, [step], expect, event_ids=[f"{seed}-{step}"])
                case 5:
                    if last := await journal.pointer():
                        await journal.snapshot(step, seq_nr=last)
                case _:
                    await journal.append([Envelope(step, tags={"t"}), -step], metadata=step, headers={"h": str(step)})


async def content_of(journals, topic, *, without=("partition", "offset")):
    """Return each journal's last number, events and newest snapshot as JSON values."""
    content = {}
    for key_id in [*IDS, "ledger"]:
        journal = journals[topic, key_id]
        records = [msgspec.to_builtins(record) async for record in journal.read()]
        events = [{name: value for name, value in record.items() if name not in without} for record in records]
        snapshot = await journal.latest_snapshot()
        content[key_id] = [await journal.pointer(), events, snapshot and [snapshot.seq_nr, snapshot.state]]
    return content
