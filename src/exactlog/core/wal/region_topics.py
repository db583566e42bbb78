"""The names and configs of a region's topics, `<namespace>_data_<region>` and `<namespace>_meta_<region>`."""

import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from exactlog.core.model.errors import ConfigError

REGION_MAX: Final = 2**64 - 1

TOPIC_CONFIGS: Final = {"retention.ms": "-1", "retention.bytes": "-1", "cleanup.policy": "delete"}
"""Retention is off, because only the region may delete records, and only after a durable snapshot."""

DATA_TOPIC_CONFIGS: Final = {**TOPIC_CONFIGS, "segment.bytes": str(8 * 1024 * 1024), "file.delete.delay.ms": "1000"}
"""A broker frees only whole segments, which by default have 1 GiB and stay for another minute."""

META_TOPIC_CONFIGS: Final = {
    **DATA_TOPIC_CONFIGS,
    "segment.bytes": str(64 * 1024 * 1024),
    "max.message.bytes": str(64 * 1024 * 1024),
}
"""A snapshot is one record with about 20 bytes per table, so this limit fits millions of tables.

A segment cannot be smaller than a record.
"""

_NAMESPACE: Final = re.compile(r"[A-Za-z0-9._-]{1,200}")


class RegionTopics(Struct, frozen=True):
    """The topic names and transactional id of one region."""

    namespace: str
    region: int

    @property
    def data(self) -> str:
        """The topic that holds the entries."""
        return f"{self.namespace}_data_{self.region}"

    @property
    def meta(self) -> str:
        """The topic that holds the metadata snapshots."""
        return f"{self.namespace}_meta_{self.region}"

    @property
    def transactional_id(self) -> str:
        """The id whose holder is the region's only writer."""
        return f"{self.namespace}_wal_{self.region}"


def check_namespace(namespace: str) -> str:
    """Return the namespace, or raise `ConfigError` if it is not a valid topic name prefix."""
    if not _NAMESPACE.fullmatch(namespace):
        raise ConfigError(
            f"namespace {namespace!r} is not a valid topic name prefix",
            hint="use up to 200 letters, digits, dots, dashes and underscores",
        )
    return namespace


def is_meta_topic(topic: str) -> bool:
    """Return whether a region's topic is the one with its marks, and not the one with its entries."""
    return topic.rpartition("_")[0].endswith("_meta")


def region_of_topic(namespace: str, topic: str) -> int | None:
    """Return the region that a topic belongs to, or None if it is not a topic of this namespace."""
    match = re.fullmatch(rf"{re.escape(namespace)}_(?:data|meta)_(0|[1-9][0-9]{{0,19}})", topic)
    return None if match is None or int(match[1]) > REGION_MAX else int(match[1])


def was_created_by_wal(topic: str, own_configs: Mapping[str, str]) -> bool:
    """Return whether a topic has both the name and the settings that a WAL gives its topics."""
    wanted = META_TOPIC_CONFIGS if is_meta_topic(topic) else DATA_TOPIC_CONFIGS
    return wanted.items() <= own_configs.items() and region_of_topic(topic.rsplit("_", 2)[0], topic) is not None


def endangering_settings(configs: dict[str, str | None]) -> dict[str, str]:
    """Return the topic's configs that would let the broker delete records by itself."""
    return {
        name: found
        for name, wanted in TOPIC_CONFIGS.items()
        if (found := configs.get(name)) is not None and found != wanted
    }
