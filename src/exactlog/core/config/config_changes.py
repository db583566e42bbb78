"""Applies AlterConfigs and IncrementalAlterConfigs (KIP-339) changes to a topic or broker configuration.

The error messages and the order of checks follow Apache Kafka 4.4 (`ConfigAdminManager`,
`ConfigurationControlManager`).
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum

from msgspec import Struct

from exactlog.core.config.broker_configs import UnknownConfig, find_broker_config_key
from exactlog.core.config.definition import ConfigKey, ConfigType, InvalidConfig, format_config_value
from exactlog.core.config.topic_configs import TopicConfig, find_topic_config_key
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError


class ConfigOperation(IntEnum):
    """An operation in IncrementalAlterConfigs, with Kafka's numbering."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class ConfigChange(Struct, frozen=True):
    """A change to one key.

    Attributes:
        operation: the number that the client sent, which may not be a valid `ConfigOperation`.
        value: None if the client sent null.
    """

    name: str
    operation: int
    value: str | None


def replacing(settings: Sequence[tuple[str, str | None]]) -> tuple[ConfigChange, ...]:
    """Convert AlterConfigs settings to SET changes. The caller must first drop the existing overrides."""
    return tuple(ConfigChange(name, ConfigOperation.SET, value) for name, value in settings)


def check_changes(changes: Sequence[ConfigChange]) -> None:
    """Run the checks that do not depend on the key's definition.

    Raises:
        KafkaError: INVALID_REQUEST for a duplicate key, an unknown operation or a missing value.
    """
    if any(count > 1 for count in Counter(change.name for change in changes).values()):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Error due to duplicate config keys")
    unknown = [str(change.operation) for change in changes if change.operation not in set(ConfigOperation)]
    if unknown:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown operation type {', '.join(unknown)}")
    nulls = [change.name for change in changes if change.value is None and change.operation != ConfigOperation.DELETE]
    if nulls:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Null value not supported for : {','.join(nulls)}")


def change_topic_config(
    overrides: Mapping[str, str], changes: Sequence[ConfigChange], *, defaults: TopicConfig
) -> dict[str, str]:
    """Return the topic's overrides after the changes. The caller must still validate them together.

    Args:
        overrides: the topic's current overrides.
        defaults: the broker's topic defaults. APPEND and SUBTRACT start from these if the list has no override.

    Raises:
        KafkaError: INVALID_CONFIG for APPEND or SUBTRACT on a key that is not a list.
    """

    def current_list(key: ConfigKey) -> str:
        return overrides.get(key.name, format_config_value(getattr(defaults, key.attribute)))

    return apply_changes(overrides, changes, find_key=find_topic_config_key, current_list=current_list)


def change_broker_config(
    overrides: Mapping[str, str], changes: Sequence[ConfigChange], *, is_replacing: bool = False
) -> dict[str, str]:
    """Return the broker's dynamic overrides after the changes, with aliases resolved to canonical names.

    Raises:
        KafkaError: INVALID_REQUEST for a key that needs a restart, or INVALID_CONFIG for an unknown key.
    """
    static_keys = []
    for change in changes:
        key = find_broker_config_key(change.name)
        if isinstance(key, UnknownConfig):
            unknown = InvalidConfig(f"Unknown broker config name: {change.name}", (change.name,), key.hint)
            raise KafkaError(ErrorCode.INVALID_CONFIG, str(unknown))
        if not key.is_dynamic and change.operation != ConfigOperation.DELETE:
            static_keys.append(change.name)
    if static_keys:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"Cannot update these configs dynamically: [{', '.join(static_keys)}]"
        )
    check_changes(changes)
    renamed = [ConfigChange(_canonical_name(change.name), change.operation, change.value) for change in changes]
    renamed = list(dict.fromkeys(renamed))  # DescribeConfigs lists a key under each name, and tools write all back
    check_changes(renamed)
    return apply_changes(
        {} if is_replacing else overrides, renamed, find_key=_find_broker_key, current_list=lambda _: ""
    )


def _canonical_name(name: str) -> str:
    key = _find_broker_key(name)
    return name if key is None else key.name


def _find_broker_key(name: str) -> ConfigKey | None:
    key = find_broker_config_key(name)
    return None if isinstance(key, UnknownConfig) else key


def apply_changes(
    overrides: Mapping[str, str],
    changes: Sequence[ConfigChange],
    *,
    find_key: Callable[[str], ConfigKey | None],
    current_list: Callable[[ConfigKey], str],
) -> dict[str, str]:
    """Return the overrides after the changes, without validating their values."""
    values = dict(overrides)
    for change in changes:
        match ConfigOperation(change.operation):
            case ConfigOperation.SET:
                values[change.name] = change.value or ""
            case ConfigOperation.DELETE:
                values.pop(change.name, None)
            case ConfigOperation.APPEND | ConfigOperation.SUBTRACT as operation:
                key = find_key(change.name)
                if key is None or key.type is not ConfigType.LIST:
                    raise KafkaError(
                        ErrorCode.INVALID_CONFIG,
                        f"Can't {operation.name} to key {change.name} because its type is not LIST.",
                    )
                values[change.name] = _combine(operation, _members(current_list(key)), _members(change.value or ""))
    return values


def _members(text: str) -> list[str]:
    return [member.strip() for member in text.split(",")] if text.strip() else []


def _combine(operation: ConfigOperation, current: list[str], operand: list[str]) -> str:
    if operation is ConfigOperation.SUBTRACT:
        return ",".join(member for member in current if member not in operand)
    return ",".join(dict.fromkeys([*current, *operand]))
