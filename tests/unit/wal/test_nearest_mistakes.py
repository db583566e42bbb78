"""A call that is almost right raises an error, instead of doing something else."""

import json
from datetime import timedelta
from pathlib import Path
from typing import NamedTuple

import pytest

from exactlog.core.model.errors import ConfigError
from exactlog.wal import Included, Min, Wal


class Row(NamedTuple):
    key: bytes
    value: bytes


async def report(_):
    pass


MISTAKES = {
    "a named tuple for a list": lambda wal, region: region.write(3, Row(b"k", b"v")),
    "a set of entries": lambda wal, region: region.write_batch({3: {b"c", b"d"}}),
    "a text for a table": lambda wal, region: region.sequence_num("3"),
    "a text for a table to read": lambda wal, region: region.read("3"),
    "a number for a start": lambda wal, region: region.read(3, 1),
    "a number for an end": lambda wal, region: region.read(3, Min, 1),
    "None for a start": lambda wal, region: region.read(3, None),
    "a fraction in a bound": lambda wal, region: region.read(3, Included(1.5)),
    "a table for a list": lambda wal, region: region.scan(3),
    "texts for tables": lambda wal, region: region.scan(["3"]),
    "a text for tables": lambda wal, region: region.scan_batches("3"),
    "a fraction for a batch size": lambda wal, region: region.scan_batches(batch_size=1.5),
    "an async callback": lambda wal, region: region.scan(on_progress=report),
    "a region for its id": lambda wal, region: wal.close_region(region),
    "a text for a flag": lambda wal, region: wal.open_region(2, accept_loss="false"),
    "an offset for a list": lambda wal, region: wal.open_region(2, skip_offsets=5),
}


@pytest.mark.parametrize("call", MISTAKES.values(), ids=MISTAKES)
async def test_mistaken_call_raises_type_error_and_changes_nothing(call):
    async with Wal.open("memory:") as wal:
        region = await wal.open_region(1, create=True)
        await region.write(3, [b"a", b"b"])

        with pytest.raises(TypeError, match="must be"):
            await call(wal, region)
        assert [entry.payload async for entry in region.scan()] == [b"a", b"b"]


@pytest.mark.parametrize(
    "options",
    [
        {"where": Path("wal")},
        {"codec": json},
        {"clean_interval_s": timedelta(hours=1)},
        {"settings": {"deadline_ms": 1}},
    ],
    ids=lambda options: next(iter(options)),
)
def test_open_rejects_a_mistaken_argument(options):
    with pytest.raises(ConfigError):
        Wal.open(**{"where": "memory:"} | options)


async def test_offsets_to_skip_are_rejected_for_a_region_that_is_already_open():
    async with Wal.open("memory:") as wal:
        await wal.open_region(1, create=True)

        with pytest.raises(ValueError, match="close_region"):
            await wal.open_region(1, skip_offsets=[0])
