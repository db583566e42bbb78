"""Passes each seed's sizes to Spark's Python processes. Those outlive a seed, so they read it from a file."""

import os
from functools import lru_cache
from pathlib import Path

from pyspark.serializers import CloudPickleSerializer

from tests.simulation.sizes import use_sizes

SEED_VARIABLE = "EXACTLOG_SEARCH_SEED_FILE"


def announce_seed(seed):
    file = Path(os.environ[SEED_VARIABLE])
    file.with_suffix(".new").write_text(str(seed))
    file.with_suffix(".new").replace(file)


def follow_seed(area):
    """Take the current sizes whenever Spark sends this process a function or a data source."""
    loads = CloudPickleSerializer.loads
    use_if_changed = lru_cache(maxsize=1)(use_sizes)

    def loads_with_sizes(*arguments):
        use_if_changed(int(Path(os.environ[SEED_VARIABLE]).read_text()), area)
        return loads(*arguments)

    CloudPickleSerializer.loads = loads_with_sizes
