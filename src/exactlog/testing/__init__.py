"""Public test support: an in-process broker, pytest fixtures, and a file system that injects faults.

The names are imported lazily, because pytest loads `exactlog.testing.pytest_plugin`, and so this package, in every run.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from exactlog.broker.faults.response_faults import Fault
    from exactlog.core.model.error_code import ErrorCode
    from exactlog.testing.async_broker import AsyncBroker
    from exactlog.testing.broker import Broker, BrokerNotRunningError
    from exactlog.testing.clock import MovableClock
    from exactlog.testing.cluster import Cluster
    from exactlog.testing.fs.failing_filesystem import FailingFilesystem
    from exactlog.testing.fs.operation_log import Operation
    from exactlog.testing.fs.ordered_failures import Crashed
    from exactlog.testing.loop_thread import StalledError, StandsStillError
    from exactlog.testing.security import Security

__all__ = [
    "AsyncBroker",
    "Broker",
    "BrokerNotRunningError",
    "Cluster",
    "Crashed",
    "ErrorCode",
    "FailingFilesystem",
    "Fault",
    "MovableClock",
    "Operation",
    "Security",
    "StalledError",
    "StandsStillError",
]

_MODULES = {
    "AsyncBroker": "exactlog.testing.async_broker",
    "Broker": "exactlog.testing.broker",
    "BrokerNotRunningError": "exactlog.testing.broker",
    "Cluster": "exactlog.testing.cluster",
    "Crashed": "exactlog.testing.fs.ordered_failures",
    "ErrorCode": "exactlog.core.model.error_code",
    "FailingFilesystem": "exactlog.testing.fs.failing_filesystem",
    "Fault": "exactlog.broker.faults.response_faults",
    "MovableClock": "exactlog.testing.clock",
    "Operation": "exactlog.testing.fs.operation_log",
    "Security": "exactlog.testing.security",
    "StalledError": "exactlog.testing.loop_thread",
    "StandsStillError": "exactlog.testing.loop_thread",
}


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415  imported lazily

    return getattr(import_module(_MODULES[name]), name)
