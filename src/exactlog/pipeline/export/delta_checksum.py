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

from exactlog.pipeline.export.delta_log import StoredFile
from exactlog.pipeline.export.files import FileLayout, WrittenFile
from exactlog.pipeline.export.key_search import open_parquet

MODULUS: Final = 2**63
_MULTIPLIER: Final = 0x9E3779B97F4A7C15
_THREADS: Final = 8


def checksum(files: Sequence[StoredFile | WrittenFile], layout: FileLayout, *, is_upsert: bool) -> int:
    """Compute the checksum of the rows in some files. Raises `StorageError`."""
    if not is_upsert:
        return sum(file.row_count or 0 for file in files)
    with ThreadPoolExecutor(_THREADS) as pool:
        return sum(pool.map(partial(_sum_of_hashes, layout=layout), files)) % MODULUS


def _sum_of_hashes(file: StoredFile | WrittenFile, *, layout: FileLayout) -> int:
    name = layout.names.offset
    with open_parquet(layout.root.child(file.path)) as parquet:
        if name in file.partition_values:
            offsets = np.full(parquet.metadata.num_rows, int(file.partition_values[name] or 0))
        else:
            offsets = parquet.read([name])[name].fill_null(0).to_numpy()
    products = (offsets.astype(np.uint64) + np.uint64(1)) * np.uint64(_MULTIPLIER)
    return int((products ^ (products >> np.uint64(32))).sum())
