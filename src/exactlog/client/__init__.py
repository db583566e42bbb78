"""Public API of the Kafka client. `connect` returns a client for a URL.

    async with connect("kafka://127.0.0.1:9092") as client:
        match await client.append("orders", 0, [NewRecord(b"paid")], expected_version=7, txn_id="order-17"):
            case Committed(version=version): ...
            case Conflicted(actual=actual): ...

Names are imported on first use.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from exactlog.client.adapters import ClientUrlError, connect
    from exactlog.client.ports import EARLIEST, LATEST, AuthenticationError, Client, ClientSettings, IsolationLevel
    from exactlog.client.transactions import OutcomeUnknownError
    from exactlog.core.deltalog.append_conditions import Committed, Conflicted, PayloadDiffers, Unavailable
    from exactlog.core.model.ids import TopicPartition
    from exactlog.core.record.batch_builder import NewRecord

__all__ = [
    "EARLIEST",
    "LATEST",
    "AuthenticationError",
    "Client",
    "ClientSettings",
    "ClientUrlError",
    "Committed",
    "Conflicted",
    "IsolationLevel",
    "NewRecord",
    "OutcomeUnknownError",
    "PayloadDiffers",
    "TopicPartition",
    "Unavailable",
    "connect",
]

_EXPORTS = {
    "exactlog.client.adapters": ("ClientUrlError", "connect"),
    "exactlog.client.ports": (
        "EARLIEST",
        "LATEST",
        "AuthenticationError",
        "Client",
        "ClientSettings",
        "IsolationLevel",
    ),
    "exactlog.client.transactions": ("OutcomeUnknownError",),
    "exactlog.core.deltalog.append_conditions": ("Committed", "Conflicted", "PayloadDiffers", "Unavailable"),
    "exactlog.core.model.ids": ("TopicPartition",),
    "exactlog.core.record.batch_builder": ("NewRecord",),
}
_MODULE_OF = {name: home for home, names in _EXPORTS.items() for name in names}


def __getattr__(name: str) -> object:
    if name not in _MODULE_OF:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415  imported lazily to keep startup fast

    return getattr(import_module(_MODULE_OF[name]), name)
