"""Partitions that commit through the commit journal, and what recovery finds in them."""

from exactlog.core.config.topic_configs import TopicConfig
from tests.support.partitions import DELTA_LOG, DataDirectory, batches_of, copy_of, values_of

CONFIG = TopicConfig(file_delete_delay_ms=0)
SETTINGS = {"is_journaled": True, "checkpoint_interval": 4, "versions_keep": 2, "pack_versions": 3}


def commit_path(version):
    return f"{DELTA_LOG}/{version:020d}.json"


def journaled(filesystem=None, *, config=CONFIG, **settings):
    return DataDirectory(filesystem, config=config, **(SETTINGS | settings))


def published(disk, partition, *batches):
    """Commit each batch in its own group commit, and publish its version in the next."""
    for batch in batches:
        disk.commit(partition, batch)
        disk.publish(partition)


def written(filesystem=None, *, versions=3, unpublished=2, config=CONFIG):
    """Return the files of a killed broker with `versions` published and `unpublished` unpublished group commits."""
    disk = journaled(filesystem, config=config, checkpoint_interval=1_000)
    partition = disk.make()
    published(disk, partition, *batches_of(versions))
    disk.commit(partition, *batches_of(unpublished))
    disk.close()
    return disk.filesystem


def opened_values(filesystem):
    """Return the values in the partition after recovery on a copy of the files."""
    with journaled(copy_of(filesystem)) as disk:
        return values_of(disk.open())


def values(count):
    return [b"%020d" % number for number in range(count)]


def values_of_rounds(*counts):
    return [value for count in counts for value in values(count)]
