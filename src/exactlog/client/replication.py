"""Checks on the replication factor of topics."""

import logging
from collections.abc import Sequence
from typing import Final

from exactlog.client.ports import Admin, PartitionDescription
from exactlog.core.model.errors import ConfigError

_log = logging.getLogger(__name__)

CLUSTER_DEFAULT: Final = -1
_REPLICATION_FACTOR_MAX: Final = 32_767  # an int16 in CreateTopics


def check_replication_factor(replication_factor: object) -> int:
    """Return the value for `create_topic`. None and -1 select the cluster's default.

    Raises:
        ConfigError: the value is not a valid number of replicas.
    """
    if replication_factor is None:
        return CLUSTER_DEFAULT
    if type(replication_factor) is int and (
        replication_factor == CLUSTER_DEFAULT or 1 <= replication_factor <= _REPLICATION_FACTOR_MAX
    ):
        return replication_factor
    raise ConfigError(
        f"replication_factor must be an integer from 1 to {_REPLICATION_FACTOR_MAX}, not {replication_factor!r}",
        hint="omit it to use the cluster's default.replication.factor",
    )


def warn_of_single_replica(topic: str, partitions: Sequence[PartitionDescription], *, broker_count: int) -> None:
    """Log a warning if a partition has one replica although the cluster has several brokers."""
    if broker_count > 1 and any(len(partition.replicas) == 1 for partition in partitions):
        _log.warning(
            "topic %s has one replica on a cluster of %d brokers, so losing one broker loses its data; create topics "
            "with a replication factor of %d, or add replicas with kafka-reassign-partitions",
            topic,
            broker_count,
            min(3, broker_count),
        )


async def check_replicas(admin: Admin, topic: str) -> None:
    """Log the single-replica warning for an existing topic. `create_topic` logs it for a new one."""
    broker_count = len((await admin.describe_cluster()).brokers)
    if broker_count > 1:
        described = await admin.describe_topic(topic, configs="none")
        warn_of_single_replica(topic, described.partitions, broker_count=broker_count)
