"""Group commit: batches the pending writes of all partitions into one write and one sync.

One group commit is called a *round*, here and in metrics and fault points. Three state machines (`states`) share one
engine and one I/O thread (`writer`): the commit scheduler (`scheduler`) runs rounds, the `publisher` writes the delta
versions of committed data, and the `interval_syncer` syncs data in flush mode `interval`.
"""
