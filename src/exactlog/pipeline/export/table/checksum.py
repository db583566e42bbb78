"""The checksum of a Delta table's rows, which reveals a RESTORE whose commit has left the table's log.

It is a sum over the rows, so a commit updates it from the files that it adds and removes, and an OPTIMIZE keeps it. In
a table that only grows, each row adds 1, which the log states without a read of the files. In an upsert table a RESTORE
can keep the row count, so each row adds a hash of its offset. docs/formats/export_state.md defines it.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa

from exactlog.pipeline.export.table.files import FileLayout, StoredFile
from exactlog.pipeline.export.table.key_search import open_parquet

MODULUS: Final = 2**63
_MULTIPLIER: Final = 0x9E3779B97F4A7C15
_THREADS: Final = 8


def hash_of_offsets(offsets: pa.Array | pa.ChunkedArray) -> int:
    """Return what rows with these offsets add to the checksum of an upsert table."""
    products = (offsets.fill_null(0).to_numpy().astype(np.uint64) + np.uint64(1)) * np.uint64(_MULTIPLIER)
    return int((products ^ (products >> np.uint64(32))).sum())


def hash_of_files(files: Sequence[StoredFile], *, layout: FileLayout) -> int:
    """Read the offsets in some files, and return their hash. Raises `StorageError`."""
    with ThreadPoolExecutor(_THREADS) as pool:
        return sum(pool.map(partial(_hash_of_file, layout=layout), files))


def _hash_of_file(file: StoredFile, *, layout: FileLayout) -> int:
    name = layout.names.offset
    with open_parquet(layout.root.child(file.path)) as parquet:
        if name in file.partition_values:
            return hash_of_offsets(pa.repeat(int(file.partition_values[name] or 0), parquet.metadata.num_rows))
        return hash_of_offsets(parquet.read([name])[name])
