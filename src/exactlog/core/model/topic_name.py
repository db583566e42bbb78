"""Topic name validation, as in Apache Kafka's ``org.apache.kafka.common.internals.Topic``.

A name has 1 to 249 ASCII letters, digits, ``.``, ``_`` or ``-``, and is not ``.`` or ``..``.

Kafka replaces ``.`` with ``_`` in metric names, so ``a.b`` and ``a_b`` collide. Its controller rejects the second such
topic with INVALID_TOPIC_EXCEPTION (``ReplicationControlManager``). This module treats both names as valid. Topic
creation compares their `collision_key` and rejects the second in the same way.
"""

import re
from typing import Final

from exactlog.core.model.limits import TOPIC_NAME_LENGTH_MAX

CONSUMER_OFFSETS: Final = "__consumer_offsets"
TRANSACTION_STATE: Final = "__transaction_state"
CLUSTER_METADATA: Final = "__cluster_metadata"
"""Kafka's controller log. exactlog has no such topic, but reserves the name."""
SCHEMAS_TOPIC: Final = "_schemas"
"""The topic of the schema registry. While the registry is off, it is an ordinary topic."""
INTERNAL_TOPICS: Final = frozenset({CONSUMER_OFFSETS, TRANSACTION_STATE})
"""The topics that store coordinator state."""

_LEGAL: Final = re.compile(r"[a-zA-Z0-9._-]+")


def is_internal(name: str) -> bool:
    """Return whether this is a coordinator's topic, which clients may read but only the broker writes."""
    return name in INTERNAL_TOPICS


def reason_name_is_invalid(name: str) -> str | None:
    """Return why the name is invalid, as a clause to follow "the topic name is invalid: ", or None if it is valid."""
    if not name:
        return "the empty string is not allowed"
    if name in {".", ".."}:
        return f"'{name}' is not allowed"
    if len(name) > TOPIC_NAME_LENGTH_MAX:
        return f"it has {len(name)} characters, and the limit is {TOPIC_NAME_LENGTH_MAX}"
    if not _LEGAL.fullmatch(name):
        return f"{name!r} has characters other than ASCII letters, digits, '.', '_' and '-'"
    return None


def collision_key(name: str) -> str:
    """Return the normalized name, which must be unique among topics."""
    return name.replace(".", "_")
