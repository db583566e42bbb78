"""Extracts a request's topics, partitions, groups and transactional ids by inspecting its field names.

This is generic and slow. It is meant for fault injection, not for handlers.
"""

from typing import Any, Final
from uuid import UUID

from msgspec import Struct, field

from exactlog.core.codec.message_schema import Message, Structure, fields_of
from exactlog.core.config.definition import ConfigResourceType
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest

type TopicKey = str | UUID
"""A topic, by its name or by its id."""

_GROUPS: Final = frozenset({"group_id", "group_ids", "groups", "groups_names"})
_TRANSACTIONAL_IDS: Final = frozenset({"transactional_id", "transactional_ids", "v3_and_below_transactional_id"})
_PARTITIONS: Final = frozenset({"partition_data", "partition_indexes", "partitions"})
_PARTITION_KEYS: Final = ("index", "partition", "partition_index")
_KEY_OF_GROUP, _KEY_OF_TRANSACTION = 0, 1  # the key types of FindCoordinator


class RequestNames(Struct):
    """The resources that a request refers to."""

    topics: set[TopicKey] = field(default_factory=set)
    partitions: set[tuple[TopicKey, int]] = field(default_factory=set)
    groups: set[str] = field(default_factory=set)
    transactional_ids: set[str] = field(default_factory=set)


def names_of(request: Message) -> RequestNames:
    """Collect the resources that a request refers to. The forgotten partitions of a Fetch are ignored."""
    names = RequestNames()
    _collect(request, names, array="")
    if isinstance(request, FindCoordinatorRequest):
        keys = {request.key, *request.coordinator_keys} - {""}
        if request.key_type == _KEY_OF_GROUP:
            names.groups |= keys
        elif request.key_type == _KEY_OF_TRANSACTION:
            names.transactional_ids |= keys
    return names


def _collect(structure: Structure, names: RequestNames, *, array: str) -> None:
    """Add the resources of a structure to `names`. `array` is the name of the field that contains the structure."""
    values: dict[str, Any] = {
        declared.name: getattr(structure, declared.name) for declared in fields_of(type(structure))
    }
    topic_keys = _topic_keys(values, array=array)
    names.topics |= topic_keys
    for name, value in values.items():
        if not value or name == "forgotten_topics_data":
            continue
        entries = value if isinstance(value, tuple) else (value,)
        plain = {entry for entry in entries if isinstance(entry, str)}
        if name in _GROUPS:
            names.groups |= plain
        elif name in _TRANSACTIONAL_IDS:
            names.transactional_ids |= plain
        elif name in {"topic_names", "subscribed_topic_names"}:
            names.topics |= plain
        elif name in _PARTITIONS:
            names.partitions |= {(topic_key, _index(entry)) for topic_key in topic_keys for entry in entries}
        for entry in entries:
            if isinstance(entry, Structure):
                _collect(entry, names, array=name)
    if values.get("resource_type") == ConfigResourceType.GROUP:
        names.groups.add(values["resource_name"])


def _topic_keys(values: dict[str, Any], *, array: str) -> set[TopicKey]:
    """Return the name and id of the topic that an entry refers to, if it has them."""
    names = ["topic", "topic_id", "topic_name"]
    if "topic" in array:
        names.append("name")
    if values.get("resource_type") == ConfigResourceType.TOPIC:
        names.append("resource_name")
    return {values[name] for name in names if values.get(name) not in (None, "", ZERO_UUID)}


def _index(entry: Any) -> int:  # noqa: ANN401  a structure of any request, or a number
    if isinstance(entry, int):
        return entry
    return int(next(getattr(entry, key) for key in _PARTITION_KEYS if hasattr(entry, key)))
