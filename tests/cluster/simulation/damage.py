"""Damage to a simulated disk."""

from contextlib import contextmanager

from exactlog.cluster.disk.names import is_directory, remove_path
from tests.cluster.simulation.workload import ROOT
from tests.cluster.support import contents


@contextmanager
def instantly(disk):
    """Use a disk without its delays, from outside the simulated threads."""
    before, disk.before = disk.before, lambda _: None
    try:
        yield disk
    finally:
        disk.before = before


def pick_file(disk, chance, suffix=""):
    """Return the path of a replicated file that is not empty, or None."""
    names = sorted(name for name, content in contents(disk, ROOT).items() if content and name.endswith(suffix))
    return f"{ROOT}/{chance.choice(names)}" if names else None


def flip_bit(disk, chance, suffix=""):
    if (path := pick_file(disk, chance, suffix)) is not None:
        disk.flip_random_bit(path, chance)


def truncate_file(disk, chance):
    if (path := pick_file(disk, chance, chance.choice(["", ".log"]))) is not None:
        file = disk.open(path)
        file.truncate(chance.randrange(file.size()))
        file.sync()


def remove_file(disk, chance):
    if (path := pick_file(disk, chance, chance.choice(["", ".log"]))) is not None:
        disk.remove(path)
        disk.sync_directory(path.rpartition("/")[0])


def restore_partition(disk, chance, snapshot):
    """Replace a partition's directory with that of a snapshot, or remove it if the snapshot has none."""
    partitions = sorted(name for name in disk.list_names(ROOT) if name.startswith("topic="))
    if partitions:
        path = f"{ROOT}/{chance.choice(partitions)}"
        remove_path(disk, path)
        if snapshot.exists(path):
            _copy(snapshot, disk, path)
        disk.sync_all(ROOT)


def _copy(source, target, path):
    if is_directory(source, path):
        target.make_directories(path)
        for name in sorted(source.list_names(path)):
            _copy(source, target, f"{path}/{name}")
    else:
        target.open(path, create=True).write_at((source.read_file(path),), 0)


def corrupt_own_file(disk, chance):
    """Flip a bit in the manifest or in the newest log file, whose last entry is the most dangerous place."""
    log = f"{ROOT}/cluster/log"
    names = [name for name in (disk.list_names(log) if disk.exists(log) else ()) if name.endswith(".entries")]
    path = chance.choice([f"{ROOT}/cluster/manifest", f"{log}/{max(names, default='')}"])
    if names and disk.exists(path):
        end = len(disk.read_file(path).rstrip(b"\0"))
        disk.flip_bit(path, chance.choice([end - 1, chance.randrange(end)]), 0)
