"""The writer process of `demo.wal_flights`: writes each flight to its carrier's table.

    python -m demo.wal_writer HOST:PORT FILE

The file has each table's entries, as MessagePack. The writer resumes at each table's last sequence number, and reports
the acknowledged sequence numbers after each batch. It runs until it is stopped.
"""

import asyncio
import json
import sys
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from demo.flight_table import Flight
from exactlog.wal import Region, Wal

NAMESPACE: Final = "flights"
REGIONS: Final = range(4)
ROUND_FLIGHTS: Final = 200

Tables = dict[int, list[bytes]]


def carriers_of(flights: Sequence[Flight]) -> list[str]:
    """Return the sorted carrier codes. A carrier's table id is its position in the list, counted from 1."""
    return sorted({carrier_of(flight) for flight in flights})


def carrier_of(flight: Flight) -> str:
    carrier: str = json.loads(flight.value)["carrier"]
    return carrier


def tables_of(flights: Sequence[Flight]) -> Tables:
    """Return the entries of each table in write order."""
    table_of = {carrier: table for table, carrier in enumerate(carriers_of(flights), 1)}
    tables: Tables = {table: [] for table in table_of.values()}
    for flight in flights:
        tables[table_of[carrier_of(flight)]].append(flight.value)
    return tables


def region_of(table: int) -> int:
    return REGIONS[table % len(REGIONS)]


async def write_all(address: str, tables: Tables) -> None:
    """Write the flights that are not in the log yet."""
    async with Wal.open(f"kafka://{address}", namespace=NAMESPACE) as wal:
        regions = {number: await wal.open_region(number, create=True) for number in REGIONS}
        rest = {
            table: iter(entries[await regions[region_of(table)].sequence_num(table) :])
            for table, entries in tables.items()
        }
        await asyncio.gather(*(_write_region(region, number, rest) for number, region in regions.items()))


async def _write_region(region: Region[bytes], number: int, rest: dict[int, Iterator[bytes]]) -> None:
    """Write the remaining entries of one region, in batches that span all of its tables."""
    own = {table: entries for table, entries in rest.items() if region_of(table) == number}
    while True:
        batch = {table: some for table, entries in own.items() if (some := list(islice(entries, ROUND_FLIGHTS)))}
        if not batch:
            return
        written = await region.write_batch(batch)
        print(json.dumps({"acknowledged": written}), flush=True)


def main() -> int:
    address, file = sys.argv[1:]
    asyncio.run(write_all(address, msgspec.msgpack.decode(Path(file).read_bytes(), type=Tables)))
    print(json.dumps({"done": True}), flush=True)
    sys.stdin.read()
    return 0


if __name__ == "__main__":
    sys.exit(main())
