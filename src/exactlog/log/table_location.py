"""Identifies the table in a directory, from the catalog or from the table's own metadata."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final
from uuid import UUID

from msgspec import Struct

from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.definition import InvalidConfig
from exactlog.core.config.topic_configs import TopicConfig, validate_topic_config
from exactlog.core.deltalog.log_path import (
    PartitionDirectoryName,
    parse_partition_directory_name,
    print_partition_directory_name,
)
from exactlog.core.deltalog.table_state import TableSnapshot
from exactlog.core.model.errors import DamageError, NotFoundError
from exactlog.core.model.ids import LeaderEpoch, TopicPartition
from exactlog.core.model.topic_name import reason_name_is_invalid
from exactlog.log.errors import InvalidArgumentError
from exactlog.storage.catalog.boot_id import note_boot
from exactlog.storage.catalog.catalog import CATALOG_NAME, Catalog, CatalogTopic, TopicState
from exactlog.storage.settings import FLUSH_MODE_KEY

DEFAULTS: Final = BrokerConfig()
"""The default broker configuration, which also applies to tables opened without a broker."""


class TableIdentity(Struct, frozen=True):
    """The identity, configuration and leader epoch with which to open a partition."""

    topic_partition: TopicPartition
    topic_id: UUID
    config: TopicConfig
    leader_epoch: int


class CatalogSnapshot(Struct, frozen=True):
    """The catalog contents that are needed to open partitions without a broker."""

    path: str
    node_id: int
    leader_epoch: int
    boot_epoch: LeaderEpoch | None
    """See `note_boot`."""
    topics: Mapping[str, CatalogTopic]
    """The live topics by name."""
    topic_ids: frozenset[UUID]
    """The ids of all topics, including those that are being created or deleted."""

    def identify(self, directory_name: str) -> TableIdentity:
        """Look up a partition by its directory name.

        Raises:
            NotFoundError: the partition is not in the catalog.
        """
        parsed = parse_directory_name(directory_name)
        topic = self._topic_of(parsed, directory_name)
        if topic is None or parsed.partition >= topic.partition_count:
            raise NotFoundError(
                f"partition {directory_name} is not in the broker's catalog {self.path}",
                hint="create the topic through a broker on this data directory, or use a directory without a catalog",
            )
        config = _validate(topic.config, f"{self.path}: the configuration of topic {topic.name}")
        return TableIdentity(TopicPartition(topic.name, parsed.partition), topic.topic_id, config, self.leader_epoch)

    def _topic_of(self, parsed: PartitionDirectoryName, directory_name: str) -> CatalogTopic | None:
        if parsed.topic is not None:
            return self.topics.get(parsed.topic)
        names = [
            name for name in self.topics if print_partition_directory_name(name, parsed.partition) == directory_name
        ]
        return self.topics[names[0]] if names else None


def read_catalog(data_dir: str, *, is_dry_run: bool = False) -> CatalogSnapshot | None:
    """Read a data directory's catalog as its new owner, advancing the owner epoch. Return None if there is none.

    Args:
        is_dry_run: leave the catalog unchanged, for a dry run.

    Raises:
        DamageError: the catalog is corrupt.
        OSError: the catalog could not be read or written.
    """
    path = Path(data_dir, CATALOG_NAME)
    if not os.access(path, os.F_OK):  # `exists` would take a signal handler's `TimeoutError` for a missing file
        return None
    catalog = Catalog(str(path))
    try:
        node_id = catalog.get("node_id")
        leader_epoch = catalog.next_owner_epoch() if is_dry_run else catalog.advance_owner_epoch()
        topics = catalog.topics()
        return CatalogSnapshot(
            path=str(path),
            node_id=DEFAULTS.node_id if node_id is None else int(node_id),
            leader_epoch=leader_epoch,
            boot_epoch=None if is_dry_run else note_boot(catalog, leader_epoch),
            topics={topic.name: topic for topic in topics if topic.state is TopicState.LIVE},
            topic_ids=frozenset(topic.topic_id for topic in topics),
        )
    finally:
        catalog.close()


def identify_table(directory_name: str, table: TableSnapshot) -> TableIdentity:
    """Identify a partition from its own metadata, with the next leader epoch.

    Raises:
        DamageError: its stored configuration is invalid.
    """
    parsed = parse_directory_name(directory_name)
    metadata = table.metadata
    topic = metadata.topic if parsed.topic is None else parsed.topic
    overrides = {key: value for key, value in metadata.config.items() if key != FLUSH_MODE_KEY}
    config = _validate(overrides, f"{directory_name}: the configuration in its metadata")
    return TableIdentity(TopicPartition(topic, parsed.partition), metadata.topic_id, config, table.leader_epoch + 1)


def parse_directory_name(name: str) -> PartitionDirectoryName:
    """Parse the topic and the partition from a directory name.

    Raises:
        InvalidArgumentError: the name does not have the form `topic=NAME-part=NUMBER`.
    """
    parsed = parse_partition_directory_name(name)
    if parsed is None:
        raise InvalidArgumentError(
            f"{name!r} is not a partition directory name",
            hint="use the form topic=NAME-part=NUMBER, as in data/topic=orders-part=0",
        )
    return parsed


def parse_new_partition_name(name: str) -> TopicPartition:
    """Parse the directory name of a partition that is about to be created.

    Raises:
        InvalidArgumentError: the name does not contain a complete, valid topic name.
    """
    parsed = parse_directory_name(name)
    if parsed.topic is None:
        raise InvalidArgumentError(
            f"cannot create {name}: it contains only a shortened topic name",
            hint="use a topic name of at most 200 characters",
        )
    fault = reason_name_is_invalid(parsed.topic)
    if fault is not None:
        raise InvalidArgumentError(f"cannot create {name}: the topic name is invalid: {fault}")
    return TopicPartition(parsed.topic, parsed.partition)


def to_path(path: object) -> Path:
    """Convert a caller's `path` argument.

    Raises:
        InvalidArgumentError: it is not a path.
    """
    text = os.fspath(path) if isinstance(path, os.PathLike) else path
    if not isinstance(text, str) or "\0" in text:
        raise InvalidArgumentError(f"path must be a str or a Path without NUL characters, not {path!r}")
    return Path(text)


def _validate(overrides: Mapping[str, str], what: str) -> TopicConfig:
    config = validate_topic_config(overrides)
    if isinstance(config, InvalidConfig):
        raise DamageError(f"{what} is not valid: {config}")
    return config
