"""Keeps a cluster from storing a setting that one of its members cannot read."""

from collections.abc import Callable, Iterable

from exactlog.broker.services import BrokerServices, allows_format
from exactlog.core.config.definition import ConfigKey
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError


def check_cluster_format(broker: BrokerServices, names: Iterable[str], find_key: Callable[[str], object]) -> None:
    """Check that the cluster has the format that each named setting declares.

    Raises:
        KafkaError: INVALID_CONFIG.
    """
    for name in names:
        key = find_key(name)
        if isinstance(key, ConfigKey) and not allows_format(broker.cluster, key.cluster_format):
            message = f"{key.name} needs this release on all members. Then run `exactlog cluster upgrade`."
            raise KafkaError(ErrorCode.INVALID_CONFIG, message)
