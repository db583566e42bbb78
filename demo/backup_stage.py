"""Loses the broker's data directory, restores it from the backup, and compares the sums."""

import shutil
from pathlib import Path

from demo.exactly_once import compare_sums, read_sums
from demo.served_broker import ServedBroker
from demo.story import Story
from demo.versions import json_lines


def backup_options(folder: Path) -> list[str]:
    """Return the options that make a broker back itself up into `folder`."""
    return ["--set", f"backup.url={(folder / 'backup').as_uri()}"]


def lose_and_restore(story: Story, broker: ServedBroker, *, folder: Path) -> int:
    """Kill the broker, replace its directory with a restore, and return the number of the restored cut.

    Raises:
        DemoFailedError: a command failed, or the restored sums differ.
    """
    before, _ = read_sums(broker)
    (stored,) = json_lines("backup", "now", "-b", broker.address)
    story.detail(f"the broker has had backup.url set all along; exactlog backup now: cut {stored['cut']}")
    broker.kill()
    shutil.rmtree(folder / "data")
    story.detail("kill -9 of the broker, and rm -r of its data directory")
    (restored,) = json_lines("backup", "restore", folder / "backup", "--data-dir", folder / "data")
    story.detail(f"exactlog backup restore: {restored['partitions']} partitions, {restored['size_bytes']:,} bytes")
    with ServedBroker(folder / "data", log=folder / "restored.log") as successor:
        after, _ = read_sums(successor)
    compare_sums(story, after, before)
    return int(restored["cut"])
