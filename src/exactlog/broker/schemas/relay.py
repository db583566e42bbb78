"""Connects the registry's HTTP routes with the links between the members of a cluster, which do not know each other."""

from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import Struct

RELAY_LISTENER: Final = "schema registry"
"""Marks a forwarded request as the registry's. No listener can have this name."""


class Relayed(Struct, frozen=True):
    """An encoded request of a client that a follower has authenticated.

    Attributes:
        account: the account id of a user with a password.
        is_repeatable: whether it may be sent again if no response came.
    """

    principal: str
    host: str
    content: bytes
    account: str | None = None
    is_repeatable: bool = False


class Relay(Struct):
    """The two ends. A follower sets `send`, and the HTTP server sets `serve`.

    Attributes:
        send: returns whether the leader may have received the request, and its response if one came.
    """

    send: Callable[[Relayed], Awaitable[tuple[bool, bytes | None]]] | None = None
    serve: Callable[[Relayed], Awaitable[bytes]] | None = None
