"""The table of the APIs that the broker serves. Each `ApiKey` has a module of its name in `apis/`, with a `handle`."""

from collections.abc import Callable, Coroutine, Mapping
from importlib import import_module
from types import MappingProxyType, ModuleType
from typing import Any, Final

from msgspec import Struct

from exactlog.broker.request_context import RequestContext
from exactlog.core.codec.message_schema import Message
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.api_versions import ApiVersion

Response = Message | None
Handler = Callable[[Any, RequestContext], Response | Coroutine[None, None, Response]]
"""Handles one request type.

A handler returns its response, or returns None and responds later through the context. It may also return a coroutine
with either result. The connection processes no further requests until that coroutine finishes.
"""


class BrokerApi(Struct, frozen=True):
    """One API that the broker serves.

    Attributes:
        name: Kafka's name for the API.
        min_version: the lowest advertised version. Produce advertises 0 but rejects versions 0 to 2.
        max_version: the highest supported version.
    """

    key: ApiKey
    name: str
    min_version: int
    max_version: int

    @property
    def handler(self) -> Handler:
        handler: Handler = _module_of(self.key).handle
        return handler

    @property
    def doc(self) -> str:
        """The docstring of the handler's module."""
        return _module_of(self.key).__doc__ or ""


def _module_of(key: ApiKey) -> ModuleType:
    return import_module(f"exactlog.broker.apis.{key.name.lower()}")


def _serve(key: ApiKey) -> BrokerApi:
    api = APIS[key]
    if "Share" not in api.name:  # most brokers never need share groups, so their first request loads those modules
        _module_of(key)
    return BrokerApi(key, api.name, api.advertised.lowest, api.advertised.highest)


API_TABLE: Final[Mapping[int, BrokerApi]] = MappingProxyType({key: _serve(key) for key in ApiKey})
"""Every served API, by key. A plain int works as well as an `ApiKey`."""

ADVERTISED_VERSIONS: Final = tuple(
    ApiVersion(api_key=api.key, min_version=api.min_version, max_version=api.max_version) for api in API_TABLE.values()
)
"""The version ranges in the ApiVersions response."""
