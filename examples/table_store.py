"""A small key-value store with tables. Writes go to a write-ahead log and a memtable, and are flushed to files.

    python examples/table_store.py DIR put TABLE KEY VALUE      store a value durably
    python examples/table_store.py DIR fill TABLE COUNT         store COUNT values, then crash with SIGKILL
    python examples/table_store.py DIR flush TABLE              write a table to its file and trim the log
    python examples/table_store.py DIR show                     recover and print all tables

The log uses an embedded broker, so the store needs only DIR. If TABLE_STORE_LOG is a URL such as
kafka://127.0.0.1:9092, a second process with the same DIR can take over while the first one is still writing.
"""
# ruff: noqa: INP001, T201  a standalone script that prints

import asyncio
import json
import os
import signal
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Self
from uuid import uuid4

from exactlog.wal import Region, Wal

REGION = 1


class TableStore:
    """Tables of text keys and values. Each has a memtable, and a file with its last flushed state."""

    def __init__(self, directory: Path, log: str | None = None) -> None:
        self._directory = directory
        self._wal = Wal.open(log or f"embedded:{directory / 'wal'}", namespace="tables")
        self._region: Region[bytes] | None = None
        self.memtables: dict[int, dict[str, str]] = {}
        self.replayed = 0
        self._applied: dict[int, int] = {}  # each memtable has all entries up to this sequence

    async def __aenter__(self) -> Self:
        self._directory.mkdir(parents=True, exist_ok=True)
        await self._wal.__aenter__()
        try:
            # The files are loaded after the previous owner is fenced, because it can flush and mark until then.
            self._region = await self._wal.open_region(REGION, create=True, flushed=self._load_files)
            await self._replay(self._region)
        except BaseException:
            await self._wal.close()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self._wal.close()

    async def put(self, table: int, key: str, value: str) -> None:
        """Store a value. The log is written first, so that any value that a reader sees survives a crash."""
        assert self._region is not None
        await self._region.write(
            table, [json.dumps([key, value]).encode()], apply=partial(self._apply, table, key, value)
        )

    def _apply(self, table: int, key: str, value: str, sequence: int) -> None:
        """Put an entry into its memtable. The region calls this in the order of the log."""
        self.memtables.setdefault(table, {})[key] = value
        self._applied[table] = sequence

    async def flush(self, table: int) -> None:
        """Write a table to its file, mark its entries, and trim the log.

        The file records the last sequence that it includes, so a crash before the mark is harmless. Its name has
        that sequence too, because an owner that has not yet noticed its successor must not overwrite a newer file.
        """
        assert self._region is not None
        up_to = self._applied.get(table)  # `sequence_num` would also count entries that the memtable still lacks
        if up_to is None:
            return
        content = {"up_to": up_to, "rows": dict(sorted(self.memtables.get(table, {}).items()))}
        temporary = self._directory / f"{uuid4()}.new"
        with temporary.open("w") as output:
            json.dump(content, output)
            output.flush()
            os.fsync(output.fileno())
        temporary.replace(self._directory / f"table-{table}-{up_to:020}.json")
        directory = os.open(self._directory, os.O_RDONLY)
        try:
            os.fsync(directory)  # the new name must be durable before the mark is
        finally:
            os.close(directory)
        for older in sorted(self._directory.glob(f"table-{table}-*.json"))[:-1]:
            older.unlink(missing_ok=True)
        await self._region.mark_deleted(table, up_to, durable=True)
        await self._region.clean()

    def _load_files(self) -> dict[int, int]:
        """Load each table's newest file, and return the last sequence that each includes."""
        while True:
            with suppress(FileNotFoundError):  # the previous owner has just replaced a file with a newer one
                for file in self._directory.glob("table-*.json"):
                    table = int(file.stem.split("-")[1])
                    content = json.loads(file.read_text())
                    if content["up_to"] > self._applied.get(table, 0):
                        self._applied[table] = content["up_to"]
                        self.memtables[table] = content["rows"]
                return self._applied

    async def _replay(self, region: Region[bytes]) -> None:
        """Apply the log entries that the files do not include."""
        async for entry in region.scan():
            key, value = json.loads(entry.payload)
            self._apply(entry.table, key, value, entry.sequence)
            self.replayed += 1


async def main(directory: Path, command: str, *arguments: str) -> None:
    """Run one command."""
    async with TableStore(directory, os.environ.get("TABLE_STORE_LOG")) as store:
        match command, *arguments:
            case "put", table, key, value:
                await store.put(int(table), key, value)
            case "fill", table, count:
                for number in range(int(count)):
                    await store.put(int(table), f"key {number}", f"value {number}")
                    print(f"key {number}", flush=True)
                os.kill(os.getpid(), signal.SIGKILL)
            case "flush", table:
                await store.flush(int(table))
            case ("show",):
                print(json.dumps({"replayed": store.replayed, "tables": store.memtables}))
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), *sys.argv[2:]))
