"""The types that all client adapters share: inputs, results and broker errors."""

from contextlib import contextmanager
from typing import NamedTuple

import pytest

from exactlog.core.model.error_code import ErrorCode

PATIENCE_S = 30
BYTES_MAX = 32 * 1024 * 1024
"""Larger than any record in the tests. It replaces the clients' lower default limits."""

SESSION_TIMEOUT_MS = 6_000
"""The shortest session timeout that Kafka allows by default."""


TRANSACTION_TIMEOUT_MS = 30_000


class Sent(NamedTuple):
    """A record to be produced."""

    value: bytes | None
    key: bytes | None = None
    headers: tuple[tuple[str, bytes], ...] = ()
    timestamp_ms: int = 1_700_000_000_000
    partition: int = 0


class Received(NamedTuple):
    """A record as a client returns it."""

    offset: int
    value: bytes | None
    key: bytes | None
    headers: tuple[tuple[str, bytes], ...]
    timestamp_ms: int


class GroupDescription(NamedTuple):
    """A group as an admin client describes it. `members` maps each client id to its partitions."""

    state: str
    protocol: str
    members: dict[str, set[tuple[str, int]]]


class Membership(NamedTuple):
    """The settings of a group member. After a commit, it does not poll while the file `busy_file` exists."""

    topics: list[str]
    group: str
    client_id: str
    assignor: str = "range"
    instance_id: str | None = None
    session_timeout_ms: int = SESSION_TIMEOUT_MS
    busy_file: str = ""


class Copying(NamedTuple):
    """The settings for copying a topic in small transactions that also commit the group's offsets."""

    source: str
    target: str
    group: str
    transactional_id: str
    each: int = 10
    timeout_ms: int = TRANSACTION_TIMEOUT_MS
    session_timeout_ms: int = SESSION_TIMEOUT_MS
    group_protocol: str = "classic"


class Rejected(Exception):  # noqa: N818  an expected result in many tests
    """The broker returned an error. `name` is Kafka's name for the error code."""

    def __init__(self, code, message=""):
        super().__init__(f"{ErrorCode(code).name}: {message}")
        self.name = ErrorCode(code).name


@contextmanager
def refused(*names):
    """Assert that the block raises `Rejected` with one of these error names."""
    with pytest.raises(Rejected) as rejection:
        yield
    assert rejection.value.name in names


def nothing():
    """Do nothing. This is the default for the `meanwhile` hook, which runs while records are in flight."""
