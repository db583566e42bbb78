"""Workers that run the functions of the guides as printed. Each prints a line for every acknowledged write."""

import ast
import itertools
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from types import ModuleType, SimpleNamespace

from exactlog.errors import OutcomeUnknownError
from exactlog.journal import Journals, Retriable
from tests.architecture.snippets import blocks

ACCOUNTS = 4
TRANSFERS = [(number % ACCOUNTS, number // ACCOUNTS % ACCOUNTS, number + 1) for number in range(48)]


def example(page, containing):
    """Return the program that contains a text, joined from all its blocks."""
    programs = []
    for block in blocks((Path(__file__).parents[2] / "docs" / page).read_text(encoding="utf-8")):
        if block.continues:
            programs[-1] += block.text
        elif block.language == "python":
            programs.append(block.text)
    (code,) = (program for program in programs if containing in program)
    return code


def definitions(page, containing):
    """Return a module with only the imports, classes and functions of an example."""
    tree = ast.parse(example(page, containing))
    kept = ast.Import | ast.ImportFrom | ast.ClassDef | ast.FunctionDef
    tree.body = [statement for statement in tree.body if isinstance(statement, kept)]
    module = ModuleType(__name__)
    exec(compile(tree, page, "exec"), vars(module))
    return module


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

    def send(payer, payee, cents):
        while True:
            with suppress(Retriable, OutcomeUnknownError):
                guide.transfer(journals["accounts", payer], journals["accounts", payee], cents, str(cents))
                break
        acknowledge(cents)

    guide = definitions("event-journal.md", "def transfer(")
    with Journals.open_sync(url, events=[guide.Moved]) as journals, ThreadPoolExecutor(3) as threads:
        guide.journals = journals
        for sent in [threads.submit(send, *transfer) for transfer in TRANSFERS]:
            sent.result()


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
