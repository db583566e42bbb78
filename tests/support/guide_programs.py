"""Workers that run the functions of the guides as printed. Each prints a line for every acknowledged write."""

import asyncio
import itertools
import os
import sys
import threading
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

from exactlog.errors import OutcomeUnknownError
from exactlog.journal import Journals, Retriable
from tests.architecture.snippets import blocks

ACCOUNTS = 4
TRANSFERS = [(number % ACCOUNTS, number // ACCOUNTS % ACCOUNTS, number + 1) for number in range(48)]


def example(page, containing):
    text = (Path(__file__).parents[2] / "docs" / page).read_text(encoding="utf-8")
    (code,) = (block.text for block in blocks(text) if containing in block.text)
    return code


def definitions(page, before):
    """Run an example up to a line, and return its names."""
    names = {"__name__": __name__}
    exec(example(page, before).partition(before)[0], names)
    return SimpleNamespace(**names)


def acknowledge(text):
    os.write(1, f"{text}\n".encode())


def wal(run, threads):
    """Replace the example's single `put` with threads that put and flush until the process is killed."""

    def write(thread):
        for number in itertools.count():
            payload = f"{run}-{thread}-{number}"
            names["put"](payload.encode())
            acknowledge(payload)
            if (number + thread) % 16 == 0:
                names["flush"]()

    def load():
        writers = [threading.Thread(target=write, args=[thread]) for thread in range(int(threads))]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.join()

    threading.excepthook = lambda failed: (threading.__excepthook__(failed), os._exit(1))
    names = {"load": load}
    single = 'put(b"cpu=0.7")'
    exec(example("wal.md", single).replace(single, "load()"), names)


def journal(url):
    """Send all transfers, each under its own key. Every worker sends the same ones."""

    async def send(journals, transfers):
        for payer, payee, cents in transfers:
            while True:
                with suppress(Retriable, OutcomeUnknownError):
                    await guide.transfer(
                        journals, journals["accounts", payer], journals["accounts", payee], cents, str(cents)
                    )
                    break
            acknowledge(cents)

    async def main():
        async with Journals.open(url, events=[guide.Moved]) as journals:
            await asyncio.gather(*(send(journals, TRANSFERS[first::3]) for first in range(3)))

    guide = definitions("event-journal.md", "async def main():")
    asyncio.run(main())


def projection(url, database):
    """Apply the events of all journals to one row."""

    def handle(event, db):
        guide.handle(SimpleNamespace(key_id="all", record=event.record), db)
        acknowledge(event.key_id)

    guide = definitions("projections.md", "engine = create_engine(")
    with Journals.open_sync(url) as journals:
        engine = guide.create_engine(database)
        journals.projection("balances", "accounts", handle, database=engine, reset=guide.reset).run()


if __name__ == "__main__":
    {"wal": wal, "journal": journal, "projection": projection}[sys.argv[1]](*sys.argv[2:])
