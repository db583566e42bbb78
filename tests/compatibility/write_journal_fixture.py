"""Writes a journal topic, its store and the expected content into an archive.

Usage: python -m tests.compatibility.write_journal_fixture ARCHIVE

Release 0.2.0 wrote journal_1.tar.gz. In journal_2.tar.gz the topic is a copy, whose records store incarnation ids.
"""

import asyncio
import json
import sys
import tarfile
import tempfile
from pathlib import Path

from exactlog.core.journal.new_actions import Writer
from exactlog.journal import Journals
from tests.support.journal_histories import content_of, write_history


async def write(root):
    async with Journals.open(f"embedded:{root}/log", store=f"sqlite:///{root}/store.db", writer=Writer()) as journals:
        if hasattr(journals, "copy"):
            await write_history(journals, "original", 1)
            await journals.copy("original", "accounts", partitions=2)
        else:
            await write_history(journals, "accounts", 1)
        return await content_of(journals, "accounts")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, tarfile.open(sys.argv[1], "w:gz") as archive:
        Path(folder, "content.json").write_text(json.dumps(asyncio.run(write(folder))))
        archive.add(folder, ".")
