"""Lets every Spark session find `format("exactlog")`, without a call of `exactlog.pipeline.register`.

Spark imports each installed module whose name starts with `pyspark_`, and registers its `DefaultSource`. It does so in
sessions that never use exactlog too, and an error here would hide the data sources of other packages.
"""

import sys

try:
    from exactlog.pipeline.data_source import ExactlogDataSource as DefaultSource  # noqa: F401  Spark looks it up
except Exception as error:  # noqa: BLE001  see the module's docstring
    sys.stderr.write(f'format("exactlog") is not available: {error!r}\n')
