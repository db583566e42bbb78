"""The settings of one group (resource type 32). All of them concern share groups.

If the broker has a key `group.share.X`, that is the default of `share.X`, which must lie between the broker's
`group.share.min.X` and `group.share.max.X`.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.config_changes import ConfigChange, apply_changes
from exactlog.core.config.declaration import SettingsMeta, setting
from exactlog.core.config.definition import (
    Between,
    ConfigEntry,
    ConfigKey,
    ConfigSource,
    ConfigSynonym,
    ConfigValue,
    InvalidConfig,
    format_config_value,
    index_config_keys,
    parse_config_value,
)
from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError

DEAD_LETTER_TOPIC_KEY: Final = "errors.deadletterqueue.topic.name"
DEAD_LETTER_COPY_KEY: Final = "errors.deadletterqueue.copy.record.enable"

_DURATION: Final = re.compile(
    r"by_duration:(?i:P(?=.)(?:(\d{1,9})D)?(?:T(?=.)(?:(\d{1,9})H)?(?:(\d{1,9})M)?(?:(\d{1,12}(?:\.\d{1,9})?)S)?)?)",
    re.ASCII,
)
_UNITS_MS: Final = (86_400_000, 3_600_000, 60_000, 1_000)


class GroupConfig(Struct, frozen=True, kw_only=True, metaclass=SettingsMeta):
    """The effective settings of a group."""

    share_auto_offset_reset: str = setting("earliest", "Where the group starts: earliest, latest or by_duration:PT1H.")
    share_isolation_level: Literal["read_committed", "read_uncommitted"] = setting(
        "read_committed", "Whether only committed transactions are delivered."
    )
    share_renew_acknowledge_enable: bool = setting(default=True, documentation="Whether members may renew their locks.")
    share_record_lock_duration_ms: int = setting(30_000, "How long a member has to acknowledge a record.")
    share_delivery_count_limit: int = setting(5, "The deliveries after which a record has failed.")
    share_partition_max_record_locks: int = setting(2_000, "The records of a partition that may be locked.")
    share_session_timeout_ms: int = setting(45_000, "A member is removed after this long without a heartbeat.")
    share_heartbeat_interval_ms: int = setting(5_000, "The time between heartbeats.")
    share_acquire_mode: Literal["batch_optimized", "record_limit"] = setting(
        "record_limit",
        "With record_limit, no member gets more records than it asks for.",
        cluster_format=ClusterFormat.RELEASE_0_4,
    )
    share_retry_backoff_ms: int = setting(
        1_000,  # the default five attempts then span 15 s
        "The delay before a record's second delivery. It doubles for each later one.",
        Between(0),
        cluster_format=ClusterFormat.RELEASE_0_4,
    )
    share_retry_backoff_max_ms: int = setting(
        300_000, "The delay at which the doubling ends.", Between(0), cluster_format=ClusterFormat.RELEASE_0_4
    )
    errors_deadletterqueue_topic_name: str = setting(
        "",  # the real default depends on the group, so `ShareShard.config` fills it in
        "The topic that gets a dead letter for each rejected or exhausted record. Empty turns dead letters off.",
        cluster_format=ClusterFormat.RELEASE_0_4,
    )
    errors_deadletterqueue_copy_record_enable: bool = setting(
        default=False,
        documentation="Whether a dead letter has the record's key, value and headers.",
        cluster_format=ClusterFormat.RELEASE_0_4,
    )

    @property
    def reset_age_ms(self) -> int | None:
        """The duration of `by_duration`, or None for any other start."""
        found = _DURATION.fullmatch(self.share_auto_offset_reset)
        if found is None:
            return None
        return int(sum(float(count) * unit for count, unit in zip(found.groups("0"), _UNITS_MS, strict=True)))


_KEYS: Final = index_config_keys(GroupConfig.declared_keys)
_INHERITED: Final = {
    name: key.attribute for name, key in _KEYS.items() if hasattr(BrokerConfig, f"group_{key.attribute}")
}


def group_config(overrides: Mapping[str, str], broker: BrokerConfig) -> GroupConfig:
    """Apply validated overrides to the broker's defaults. They stay valid if the broker's bounds change later."""
    inherited = {
        field: getattr(broker, f"group_{field}") for name, field in _INHERITED.items() if name not in overrides
    }
    return replace(overridden_config(overrides), **inherited)


def overridden_config(overrides: Mapping[str, str]) -> GroupConfig:
    """Apply validated overrides to the built-in defaults, for a caller that reads no inherited key."""
    return _parse_all(tuple(overrides.items()))


@lru_cache(maxsize=1_000)  # every fetch and acknowledgement needs the result
def _parse_all(overrides: tuple[tuple[str, str], ...]) -> GroupConfig:
    values: dict[str, Any] = {_KEYS[name].attribute: _parse(_KEYS[name], text) for name, text in overrides}
    return GroupConfig(**values)


def change_group_config(
    overrides: Mapping[str, str], changes: Sequence[ConfigChange], broker: BrokerConfig
) -> dict[str, str]:
    """Return a group's overrides after the changes.

    Raises:
        KafkaError: INVALID_CONFIG.
    """
    changed = apply_changes(overrides, changes, find_key=_KEYS.get, current_list=lambda _: "")
    for change in changes:
        if change.name in changed:
            _check(change.name, changed[change.name], broker)
    config = group_config(changed, broker)
    if config.share_auto_offset_reset not in ("earliest", "latest") and config.reset_age_ms is None:
        raise _invalid("share.auto.offset.reset must be latest, earliest, or an ISO 8601 age such as by_duration:PT1H.")
    if config.share_heartbeat_interval_ms >= config.share_session_timeout_ms:
        raise _invalid("share.heartbeat.interval.ms must be below share.session.timeout.ms.")
    if config.errors_deadletterqueue_topic_name.startswith("__"):
        raise _invalid(f"{DEAD_LETTER_TOPIC_KEY} must not start with __, which marks internal topics.")
    return changed


def find_group_config_key(name: str) -> ConfigKey | None:
    return _KEYS.get(name)


def describe_group_config(
    overrides: Mapping[str, str], broker: Iterable[ConfigEntry], *, default_letter_topic: str
) -> list[ConfigEntry]:
    """Return a group's DescribeConfigs entries, sorted by name. `broker` holds the broker's entries."""
    inherited = {entry.name: entry.synonyms for entry in broker}
    entries = []
    for name, key in sorted(_KEYS.items()):
        value = default_letter_topic if name == DEAD_LETTER_TOPIC_KEY else format_config_value(key.default)
        default = ConfigSynonym(name, value, ConfigSource.DEFAULT_CONFIG)
        synonyms = inherited.get(f"group.{name}", (default,))
        if name in overrides:
            synonyms = (ConfigSynonym(name, overrides[name], ConfigSource.DYNAMIC_GROUP_CONFIG), *synonyms)
        entries.append(
            ConfigEntry(
                name=name,
                value=synonyms[0].value,
                source=synonyms[0].source,
                is_read_only=False,
                type=key.type,
                documentation=key.documentation,
                synonyms=synonyms,
            )
        )
    return entries


def _check(name: str, text: str, broker: BrokerConfig) -> None:
    if name not in _KEYS:
        raise _invalid(f"Unknown group config name: {name:.200}. exactlog supports {', '.join(sorted(_KEYS))}.")
    key = _KEYS[name]
    value = _parse(key, text)
    if name in _INHERITED:
        bounds = [f"group.share.{side}.{name.removeprefix('share.')}" for side in ("min", "max")]
        least, most = (getattr(broker, bound.replace(".", "_")) for bound in bounds)
        if not least <= value <= most:
            raise _invalid(f"{name} must be between {least} and {most}, the broker's {' and '.join(bounds)}.")


def _parse(key: ConfigKey, text: str) -> ConfigValue:
    parsed = parse_config_value(key, text)
    if isinstance(parsed, InvalidConfig):
        raise _invalid(str(parsed))
    return parsed.value


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_CONFIG, message)
