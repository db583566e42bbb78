"""The `_delta_log` of a partition on disk: commit files, checkpoints, packs and readers of past versions."""
