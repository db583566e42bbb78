"""Simulate the loss of delta commits in a crash."""

from pathlib import Path


def forget(broker, topic, *, versions, partition=0):
    """Delete a partition's newest commit files, and the close marker, which a crash does not write."""
    log = Path(broker.data_dir) / f"topic={topic}-part={partition}" / "_delta_log"
    commits = sorted(
        path for path in log.glob("*.json") if path.name.split(".")[0].isdigit() and path.suffix == ".json"
    )
    commits = [path for path in commits if "checkpoint" not in path.name]
    assert len(commits) > versions
    for path in [*commits[-versions:], *log.parent.glob("closed-at-*")]:
        path.unlink()
