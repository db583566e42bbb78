"""Prepares a topic's settings for people: values in words, and the settings that matter first."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from exactlog.core.config.definition import LONG_MAX, ConfigKey, format_config_value
from exactlog.core.config.topic_configs import DAY_MS, EXTENSION_KEYS, find_topic_config_key
from exactlog.http.console import formats
from exactlog.http.models import TopicConfig

_MAIN: Final = ("cleanup.policy", "retention.bytes", "retention.ms")
_UNITS_MS: Final[Mapping[str, int]] = {
    "day": DAY_MS,
    "hour": 3_600_000,
    "minute": 60_000,
    "second": 1_000,
    "millisecond": 1,
}
RETENTION_CHOICES_MS: Final = (_UNITS_MS["hour"], DAY_MS, 7 * DAY_MS, 30 * DAY_MS, 365 * DAY_MS, -1)


class Setting(NamedTuple):
    key: ConfigKey
    value: str
    is_default: bool

    @property
    def is_folded(self) -> bool:
        """A setting without effect is folded away, unless it is set, because its user then expects an effect."""
        return self.is_default and not self.key.acts


def settings_of(described: Sequence[TopicConfig]) -> list[Setting]:
    """Return all settings, the changed ones first. A caller who may not describe them has none."""
    if not described:
        return []
    # DescribeConfigs leaves out the settings that Apache Kafka lacks, until they are set.
    found = {key.name: Setting(key, format_config_value(key.default), is_default=True) for key in EXTENSION_KEYS}
    for each in described:
        if (key := find_topic_config_key(each.name)) is not None:
            found[each.name] = Setting(key, each.value or "", each.is_default)
    return sorted(
        found.values(),
        key=lambda each: (each.is_default, each.key.name not in _MAIN, each.key.is_extension, each.key.name),
    )


def in_words(value: str | int, name: str) -> str:
    """Return a setting's duration or size in words, such as `7 days`. The result is empty for any other value."""
    if not name.endswith((".ms", ".bytes")):
        return ""
    number = int(value)
    if number == LONG_MAX or (number < 0 and name.startswith("retention.")):
        return "no limit"
    if number <= 0:
        return ""
    if name.endswith(".bytes"):
        return formats.size(number)
    parts = []
    for unit, unit_ms in _UNITS_MS.items():
        count, number = divmod(number, unit_ms)
        if count:
            parts.append(f"{count:,} {unit}{'' if count == 1 else 's'}")
    return " ".join(parts)
