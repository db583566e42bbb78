"""A small key-value store with tables. Writes go to a write-ahead log and a memtable, and are flushed to files.

    python examples/table_store.py DIR put TABLE KEY VALUE      store a value durably
    python examples/table_store.py DIR fill TABLE COUNT         store COUNT values, then crash with SIGKILL
    python examples/table_store.py DIR flush TABLE              write a table to its file and trim the log
    python examples/table_store.py DIR show                     recover and print all tables

The log uses an embedded broker, so the store needs only DIR.
"""
# ruff: noqa: INP001, T201  a standalone script that prints

import asyncio
import json
import os
import signal
import sys
from collections import defaultdict
from pathlib import Path
from typing import Self

from exactlog.wal import Region, Wal

REGION = 1


class TableStore:
    """Tables of text keys and values. Each has a memtable, and a file with its last flushed state."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._wal = Wal.open(f"embedded:{directory / 'wal'}", namespace="tables")
        self._region: Region[bytes] | None = None
        self.memtables: dict[int, dict[str, str]] = {}
        self.replayed = 0
        self._applied: dict[int, int] = {}  # each memtable has all entries up to this sequence
        self._locks: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def __aenter__(self) -> Self:
        await self._wal.__aenter__()
        flushed = self._load_files()
        self._applied = dict(flushed)
        try:
            # With `flushed`, a log that was restored from an older backup fails instead of reusing sequences.
            self._region = await self._wal.open_region(REGION, create=True, flushed=flushed)
            await self._replay(self._region, flushed)
        except BaseException:
            await self._wal.close()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self._wal.close()

    async def put(self, table: int, key: str, value: str) -> None:
        """Store a value. The log is written first, so that any value that a reader sees survives a crash."""
        assert self._region is not None
        async with self._locks[table]:  # so that the memtable gets a table's entries in the order of the log
            sequence = await self._region.write(table, [json.dumps([key, value]).encode()])
            self.memtables.setdefault(table, {})[key] = value
            self._applied[table] = sequence

    async def flush(self, table: int) -> None:
        """Write a table to its file, mark its entries, and trim the log.

        The file records the last sequence that it includes, so a crash before the mark is harmless.
        """
        assert self._region is not None
        up_to = self._applied.get(table)  # `sequence_num` would also count entries that the memtable still lacks
        if up_to is None:
            return
        content = {"up_to": up_to, "rows": dict(sorted(self.memtables.get(table, {}).items()))}
        file = self._file(table)
        aside = file.with_suffix(".new")
        with aside.open("w") as output:
            json.dump(content, output)
            output.flush()
            os.fsync(output.fileno())
        aside.replace(file)
        directory = os.open(self._directory, os.O_RDONLY)
        try:
            os.fsync(directory)  # the new name must be durable before the mark is
        finally:
            os.close(directory)
        await self._region.mark_deleted(table, up_to, durable=True)
        await self._region.clean()

    def _load_files(self) -> dict[int, int]:
        """Load the flushed files, and return the last sequence that each includes."""
        up_to = {}
        for file in self._directory.glob("table-*.json"):
            table, content = int(file.stem.removeprefix("table-")), json.loads(file.read_text())
            up_to[table], self.memtables[table] = content["up_to"], content["rows"]
        return up_to

    async def _replay(self, region: Region[bytes], up_to: dict[int, int]) -> None:
        """Apply the log entries that the files do not include."""
        async for entry in region.scan():
            if entry.sequence > up_to.get(entry.table, 0):
                key, value = json.loads(entry.payload)
                self.memtables.setdefault(entry.table, {})[key] = value
                self._applied[entry.table] = entry.sequence
                self.replayed += 1

    def _file(self, table: int) -> Path:
        return self._directory / f"table-{table}.json"


async def main(directory: Path, command: str, *arguments: str) -> None:
    """Run one command."""
    async with TableStore(directory) as store:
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
