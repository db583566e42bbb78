"""The definition of a configuration key, and the parsing of its values.

Values arrive as text from a client, a file, the environment or the command line. Types and sources use the numbers of
Kafka's DescribeConfigs response. Errors use Kafka's wording, so that a web search for a message finds advice that
applies.
"""

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from enum import IntEnum
from typing import Final, assert_never

from msgspec import Struct

from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.time_units import duration_in_ms

ConfigValue = bool | int | float | str | tuple[str, ...]

INT_MAX: Final = 2**31 - 1
LONG_MAX: Final = 2**63 - 1

_TIME_UNITS: Final = {"ms": "milliseconds", "seconds": "seconds", "minutes": "minutes", "hours": "hours"}
_DURATION_HINT: Final = (
    "Use whole milliseconds, such as 86400000 for a day. "
    "The command line and the console also take the units s, m, h and d, such as 365d."
)
_TYPO_SIMILARITY: Final = 0.8
_WORD_SIMILARITY: Final = 0.5  # "sm" and "ms" just qualify

# These are stricter than int() and float(), which accept underscores, non-ASCII digits, NaN and infinities.
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,19}")
_DOUBLE: Final = re.compile(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,3})?")


class ConfigType(IntEnum):
    """The type of a configuration value, by its number in DescribeConfigs 3 and later (KIP-569)."""

    UNKNOWN = 0
    BOOLEAN = 1
    STRING = 2
    INT = 3
    SHORT = 4
    LONG = 5
    DOUBLE = 6
    LIST = 7
    CLASS = 8
    PASSWORD = 9


class ConfigResourceType(IntEnum):
    """A kind of resource that has a configuration, with Kafka's numbering."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


class ConfigSource(IntEnum):
    """The source of a configuration value, by its number in DescribeConfigs 1 and later (KIP-226)."""

    UNKNOWN = 0
    TOPIC_CONFIG = 1
    DYNAMIC_BROKER_CONFIG = 2
    DYNAMIC_DEFAULT_BROKER_CONFIG = 3
    STATIC_BROKER_CONFIG = 4
    DEFAULT_CONFIG = 5
    DYNAMIC_BROKER_LOGGER_CONFIG = 6
    DYNAMIC_GROUP_CONFIG = 8


class Between(Struct, frozen=True):
    """An inclusive numeric range. If `most` is None, only the type limits the value."""

    least: float
    most: float | None = None

    def __str__(self) -> str:
        return f"[{self.least},...]" if self.most is None else f"[{self.least},...,{self.most}]"


class OneOf(Struct, frozen=True):
    """A set of allowed strings. For a list value, every element must be in the set."""

    choices: tuple[str, ...]
    ignores_case: bool = False

    def __str__(self) -> str:
        return ", ".join(self.choices)


ValidValues = Between | OneOf


class ConfigKey(Struct, frozen=True, kw_only=True):
    """The definition of one configuration key.

    Attributes:
        acts: whether the key has an effect. If not, it is only validated, stored and reported.
        aliases: other accepted names.
        broker_key: for a topic key, the broker key that supplies its default, if any.
        broker_aliases: other accepted names of that broker key.
        is_dynamic: for a broker key, whether clients may change it at runtime (KIP-226).
        is_extension: for a topic key, whether Apache Kafka lacks it.
        cluster_format: the format that a cluster needs before it stores the key, because older releases reject it.
    """

    name: str
    type: ConfigType
    default: ConfigValue
    valid: ValidValues | None = None
    documentation: str
    acts: bool = True
    aliases: tuple[str, ...] = ()
    broker_key: str | None = None
    broker_aliases: tuple[str, ...] = ()
    is_dynamic: bool = False
    is_extension: bool = False
    cluster_format: ClusterFormat = ClusterFormat.RELEASE_0_1

    @property
    def attribute(self) -> str:
        """The name of the matching attribute of `BrokerConfig` or `TopicConfig`."""
        return self.name.replace(".", "_")

    @property
    def explanation(self) -> str:
        """The documentation, with a note if the key has no effect."""
        return self.documentation if self.acts else f"{self.documentation} (Accepted, but has no effect.)"


class InvalidConfig(Struct, frozen=True):
    """A configuration error. `reason` names the invalid `keys`, and `hint` says how to correct them."""

    reason: str
    keys: tuple[str, ...]
    hint: str = ""

    def __str__(self) -> str:
        return f"{self.reason}. {self.hint}" if self.hint else self.reason


class Parsed(Struct, frozen=True):
    """A valid, typed value."""

    value: ConfigValue


class ConfigSynonym(Struct, frozen=True):
    """One source of a value, for `include_synonyms` in DescribeConfigs. The first synonym takes precedence."""

    name: str
    value: str
    source: ConfigSource


class ConfigEntry(Struct, frozen=True, kw_only=True):
    """One entry of a DescribeConfigs response."""

    name: str
    value: str
    source: ConfigSource
    is_read_only: bool
    is_sensitive: bool = False
    type: ConfigType
    documentation: str
    synonyms: tuple[ConfigSynonym, ...]


def parse_config_value(key: ConfigKey, text: str) -> Parsed | InvalidConfig:
    """Parse `text` as a value of `key`, or return why it is invalid."""
    value = _parse_typed(key.type, text.strip())
    fault = value.fault if isinstance(value, _NotOfType) else _find_fault(key.valid, value)
    if fault is None and not isinstance(value, _NotOfType):
        return Parsed(value)
    is_duration = isinstance(value, _NotOfType) and key.name.endswith(".ms") and text.strip()[:1].isdigit()
    hint = _duration_hint(text.strip()) if is_duration else ""
    return InvalidConfig(f"Invalid value {text} for configuration {key.name}: {fault}", (key.name,), hint)


def _duration_hint(text: str) -> str:
    duration_ms = duration_in_ms(text)
    return _DURATION_HINT if duration_ms is None else f"Use whole milliseconds here: write {duration_ms} for {text}."


def format_config_value(value: ConfigValue) -> str:
    """Format a value as text that parses back to the same value."""
    match value:
        case bool():
            return "true" if value else "false"
        case tuple():
            return ",".join(value)
        case _:
            return str(value)


def nearest_name(name: str, known: Iterable[str], *, similarity: float = 0.6) -> str | None:
    """Return the known name most similar to `name`, or None if none is close."""
    import difflib  # noqa: PLC0415 - only an error needs it, so startup does not load it

    return next(iter(difflib.get_close_matches(name, list(known), n=1, cutoff=similarity)), None)


def nearest_name_hint(name: str, known: Iterable[str]) -> str:
    """Return `Did you mean x?` for an unknown name, or an empty string if no known name is close."""
    nearest = nearest_name(name, known)
    return f"Did you mean {nearest}?" if nearest else ""


def unknown_key_hint(name: str, known: Collection[str], *, spell: Callable[[str], str] = str) -> str:
    """Suggest what to use instead of an unknown configuration key, or return an empty string.

    Many of Kafka's keys resemble one of ours but mean something else, and following such a suggestion can lose data:
    `log.retention.hours=168` must not become 168 ms. So a key in another time unit names the unit, and otherwise only
    a missing unit or a likely typo gets a suggestion. `spell` formats it, for example as an environment variable.
    """
    if with_unit := [spell(key) for unit in (*_TIME_UNITS, "bytes") if (key := f"{name}.{unit}") in known]:
        return f"Did you mean {' or '.join(with_unit)}?"
    stem, _, unit = name.rpartition(".")
    if unit in _TIME_UNITS:
        for known_unit, unit_name in _TIME_UNITS.items():
            if (key := f"{stem}.{known_unit}") in known:
                return f"Set {spell(key)} instead, and convert the value to {unit_name}."
    typo_of = nearest_name(name, known, similarity=_TYPO_SIMILARITY)
    if typo_of and _differs_in_one_word(name, typo_of):
        return f"Did you mean {spell(typo_of)}?"
    return ""


def _differs_in_one_word(name: str, other: str) -> bool:
    """Return whether the names differ only in punctuation, or in the spelling of one word."""
    words, other_words = (re.split(r"[._-]", text.lower()) for text in (name, other))
    if "".join(words) == "".join(other_words):
        return True
    if len(words) != len(other_words):
        return False
    differing = [(word, other_word) for word, other_word in zip(words, other_words, strict=True) if word != other_word]
    if len(differing) != 1:
        return False
    typed, known = differing[0]
    return nearest_name(known, [typed], similarity=_WORD_SIMILARITY) is not None


def index_config_keys(keys: Iterable[ConfigKey]) -> Mapping[str, ConfigKey]:
    """Map each name and alias to its key."""
    return {name: key for key in keys for name in (key.name, *key.aliases)}


class _NotOfType(Struct, frozen=True):
    fault: str


def _parse_typed(config_type: ConfigType, text: str) -> ConfigValue | _NotOfType:
    match config_type:
        case ConfigType.BOOLEAN:
            return {"true": True, "false": False}.get(
                text.lower(), _NotOfType("Expected value to be either true or false")
            )
        case ConfigType.INT | ConfigType.LONG:
            return _parse_integer(config_type, text)
        case ConfigType.DOUBLE:
            return _parse_double(text)
        case ConfigType.LIST:
            return tuple(member.strip() for member in text.split(",")) if text else ()
        case _:
            return text


def _parse_integer(config_type: ConfigType, text: str) -> int | _NotOfType:
    most = INT_MAX if config_type is ConfigType.INT else LONG_MAX
    if _INTEGER.fullmatch(text) and -most - 1 <= int(text) <= most:
        return int(text)
    return _NotOfType(f"Not a number of type {config_type.name}")


def _parse_double(text: str) -> float | _NotOfType:
    return float(text) if _DOUBLE.fullmatch(text) else _NotOfType(f"Not a number of type {ConfigType.DOUBLE.name}")


def _find_fault(valid: ValidValues | None, value: ConfigValue) -> str | None:
    match valid:
        case None:
            return None
        case Between(least=least, most=most):
            assert isinstance(value, int | float)
            if value < least:
                return f"Value must be at least {least}"
            return f"Value must be no more than {most}" if most is not None and value > most else None
        case OneOf(choices=choices):
            members = value if isinstance(value, tuple) else (value,)
            if valid.ignores_case:
                members = tuple(str(member).lower() for member in members)
            if not all(member in choices for member in members):
                return f"String must be one of: {', '.join(choices)}"
            return None if len(set(members)) == len(members) else "Values must not be duplicated"
        case _:
            assert_never(valid)
