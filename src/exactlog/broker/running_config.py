"""The broker's configuration at runtime: the startup values plus dynamic overrides."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from concurrent.futures import Executor
from functools import partial

from msgspec.structs import replace

from exactlog.broker.rejection_log import logged_error
from exactlog.core.config.broker_configs import BrokerConfig, LayeredBrokerConfig
from exactlog.core.config.definition import InvalidConfig
from exactlog.core.config.inert_keys import INERT_BROKER_KEYS
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, KafkaError
from exactlog.storage.catalog.catalog import BrokerScope, Catalog

_logger = logging.getLogger(__name__)


class RunningConfig:
    """Holds and changes the broker's effective configuration. Use it only on the event loop.

    Attributes:
        layers: the startup configuration and the dynamic overrides.
        current: the effective configuration.

    Raises:
        DamageError: the overrides in the catalog are invalid.
    """

    def __init__(self, started_with: BrokerConfig, catalog: Catalog, executor: Executor) -> None:
        self._catalog = catalog
        self._executor = executor
        self._changing = asyncio.Lock()
        self._on_changed: list[Callable[[BrokerConfig], Awaitable[None]]] = []
        self.layers = LayeredBrokerConfig(
            started_with=started_with,
            cluster=catalog.broker_config(BrokerScope.CLUSTER),
            node=catalog.broker_config(BrokerScope.NODE),
        )
        current = self.layers.in_force()
        if isinstance(current, InvalidConfig):
            raise DamageError(f"catalog: the stored broker configuration is invalid: {current}")
        self.current = current
        _log_inert({*dict(started_with.inert_settings), *self.layers.cluster, *self.layers.node})

    def when_changed(self, callback: Callable[[BrokerConfig], Awaitable[None]]) -> None:
        """Register a callback that is awaited with the new configuration before each change is acknowledged."""
        self._on_changed.append(callback)

    def check(self, scope: BrokerScope, change: Callable[[Mapping[str, str]], Mapping[str, str]]) -> None:
        """Validate a change without applying it. This raises the same validation errors as `alter`."""
        self._changed(scope, change)

    async def alter(self, scope: BrokerScope, change: Callable[[Mapping[str, str]], Mapping[str, str]]) -> None:
        """Change the dynamic overrides. The change is durable and in effect on return.

        Args:
            change: maps the current overrides to the new ones. Its exceptions propagate.

        Raises:
            KafkaError: INVALID_REQUEST for an invalid value, or KAFKA_STORAGE_ERROR for a disk error. The
                configuration is then unchanged.
        """
        async with self._changing:
            layers, current, values = self._changed(scope, change)
            write = partial(self._catalog.set_broker_config, scope, values)
            try:
                await asyncio.get_running_loop().run_in_executor(self._executor, write)
            except OSError as error:
                raise logged_error(
                    "a configuration change",
                    ErrorCode.KAFKA_STORAGE_ERROR,
                    f"cannot store the broker configuration: {error}",
                ) from error
            self.layers, self.current = layers, current
            _log_inert(values)
            for callback in self._on_changed:
                await callback(current)

    def _changed(
        self, scope: BrokerScope, change: Callable[[Mapping[str, str]], Mapping[str, str]]
    ) -> tuple[LayeredBrokerConfig, BrokerConfig, Mapping[str, str]]:
        values = change(self.layers.cluster if scope is BrokerScope.CLUSTER else self.layers.node)
        if scope is BrokerScope.CLUSTER:
            layers = replace(self.layers, cluster=values)
        else:
            layers = replace(self.layers, node=values)
        current = layers.in_force()
        if isinstance(current, InvalidConfig):
            raise KafkaError(ErrorCode.INVALID_REQUEST, str(current))  # deliberate: only topics get INVALID_CONFIG
        return layers, current, values


def _log_inert(names: Iterable[str]) -> None:
    if inert := sorted(name for name in names if name in INERT_BROKER_KEYS):
        _logger.warning("these settings of Apache Kafka have no effect in exactlog: %s", ", ".join(inert))
