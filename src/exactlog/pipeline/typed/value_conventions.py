"""The user's statements about how values are written: date patterns, a decimal comma, null markers and an envelope.

They also name the registry of values and keys that have a schema id.
"""

import json
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, TypedDict
from zoneinfo import ZoneInfo

from msgspec import Struct

from exactlog.core.model.errors import ConfigError
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.typed.value_schema import INFER, REGISTRY, is_from_registry

DEBEZIUM: Final = "debezium"
JOURNAL: Final = "journal"

EPOCH_UNITS: Final = {"epoch-seconds": 10**9, "epoch-millis": 10**6, "epoch-micros": 10**3, "epoch-nanos": 1}
"""The timestamp formats that count from 1970, and the nanoseconds in a unit of each."""

REGISTRY_OPTION: Final = "schema.registry.url"
LOGIN_OPTIONS: Final = ("basic.auth.user.info", "schema.registry.basic.auth.user.info")
"""Confluent's names for the registry's `USER:PASSWORD`."""

OPTION_NAMES: Final = (
    "dateFormat",
    "timestampFormat",
    "timeZone",
    "decimalComma",
    "thousandsComma",
    "nullValue",
    "unwrap",
    REGISTRY_OPTION,
    "keySchema",
)

_TOKEN: Final = re.compile(r"'([^']*)'|([A-Za-z])\2*")
_DIRECTIVES: Final = {
    "yyyy|YYYY|uuuu": "%Y",
    "yy|YY": "%y",
    "MM?": "%m",
    "MMM": "%b",
    "MMMM": "%B",
    "dd?|DD": "%d",
    "HH?": "%H",
    "hh?": "%I",
    "a": "%p",
    "mm?": "%M",
    "ss?": "%S",
    "S{1,6}": "%f",
    "X{1,3}|x{1,3}|Z": "%z",
    "E{1,3}": "%a",
    "EEEE": "%A",
    "T": "T",
}
_PATTERN_HINT: Final = (
    "Write it as dd.MM.yyyy or MM/dd/yyyy HH:mm:ss. MM is the month, mm the minute, and hh needs a for AM or PM."
)
_YEAR_DIRECTIVES: Final = frozenset("YyGcxDF")
_PROBE: Final = datetime(2031, 12, 23, 17, tzinfo=UTC)


class ValueFormatArguments(TypedDict, total=False):
    """The attributes of `ValueFormat` as keyword arguments."""

    date_format: str | None
    timestamp_format: str | None
    time_zone: str | None
    decimal_comma: bool
    thousands_comma: bool
    nulls: Sequence[str]
    unwrap: str | None
    registry: str | None
    key_schema: str | None


class ValueFormat(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How values are written. Creating one raises `InvalidOptionError` if an attribute is invalid.

    Attributes:
        date_format: the pattern of dates, in the letters of Spark or of `strptime`. ISO 8601 is always read.
        timestamp_format: the pattern of times, or a key of `EPOCH_UNITS`.
        time_zone: the IANA zone of times that have none. None means UTC.
        decimal_comma: whether a quoted number has a comma before its fraction, as in `1.234,56`.
        thousands_comma: whether a quoted number has commas between thousands, as in `1,234.56`.
        nulls: the strings that mean NULL.
        unwrap: `debezium` if each value is a change event, whose row is to be decoded. `journal` selects rows
            instead of decoding values, so a read turns it into `ReadOptions.unwraps_journals`, and no decoder sees it.
        registry: the URL of the schema registry, with its login.
        key_schema: `registry` if the keys have schema ids and are to be decoded.
    """

    date_format: str | None = None
    timestamp_format: str | None = None
    time_zone: str | None = None
    decimal_comma: bool = False
    thousands_comma: bool = False
    nulls: Sequence[str] = ()
    unwrap: str | None = None
    registry: str | None = None
    key_schema: str | None = None

    def __post_init__(self) -> None:
        if isinstance(self.nulls, str):
            raise InvalidOptionError(f"nulls must be a list, not the string {self.nulls!r}")
        if self.decimal_comma and self.thousands_comma:
            raise InvalidOptionError("a comma cannot mark both fractions and thousands", hint="Remove one option.")
        if self.unwrap not in {None, DEBEZIUM, JOURNAL}:
            raise InvalidOptionError(f"unwrap must be {DEBEZIUM} or {JOURNAL}, not {self.unwrap!r}")
        if self.key_schema is not None and not is_from_registry(self.key_schema):
            raise InvalidOptionError(f"the key schema must be {REGISTRY}, not {self.key_schema!r}")
        if self.registry is not None:
            registry_url({REGISTRY_OPTION: self.registry})
        if self.date_format is not None:
            strptime_format(self.date_format)
        if self.timestamp_format is not None and self.timestamp_format not in EPOCH_UNITS:
            strptime_format(self.timestamp_format)
        try:
            _ = self.time_zone is None or ZoneInfo(self.time_zone)
        except KeyError, ValueError, OSError:
            raise InvalidOptionError(
                f"{self.time_zone!r} is not a known time zone", hint="Give a name such as Europe/Berlin."
            ) from None

    def __repr__(self) -> str:
        """Omit the registry, because its URL can hold a password."""
        return f"ValueFormat({ {name: text for name, text in self.options().items() if name != REGISTRY_OPTION} })"

    @property
    def implied_schema(self) -> str:
        """Return the schema of values that must be typed although none was given."""
        return INFER if self.registry is None and self.key_schema is None else REGISTRY

    @property
    def is_default(self) -> bool:
        return not self.options()

    @property
    def has_comma(self) -> bool:
        """Return whether the meaning of a comma in a number was stated, which implies that numbers are quoted."""
        return self.decimal_comma or self.thousands_comma

    def options(self) -> dict[str, str]:
        """Return the read options that state this format."""
        commas = ("true" if is_stated else None for is_stated in (self.decimal_comma, self.thousands_comma))
        nulls = json.dumps(list(self.nulls)) if self.nulls else None
        texts = (self.date_format, self.timestamp_format, self.time_zone, *commas, nulls, self.unwrap)
        named = zip(OPTION_NAMES, (*texts, self.registry, self.key_schema), strict=True)
        return {name: text for name, text in named if text is not None}


PLAIN: Final = ValueFormat()


def registry_url(given: Mapping[str, str]) -> str | None:
    """Return the registry's URL among options, with the login in it. Raises `InvalidOptionError`."""
    url, login = given.get(REGISTRY_OPTION), next(filter(None, map(given.get, LOGIN_OPTIONS)), None)
    if url is None:
        if login is not None:
            raise InvalidOptionError(f"{LOGIN_OPTIONS[0]} needs {REGISTRY_OPTION}")
        return None
    from exactlog.client.registry import RegistryClient, with_login  # noqa: PLC0415  keeps workers' startup fast

    try:
        RegistryClient(url)
        return url if login is None else with_login(url, login)
    except ConfigError as error:
        raise InvalidOptionError(str(error), hint=error.hint) from None


def parse_nulls(name: str, text: str) -> tuple[str, ...]:
    """Parse the option `nullValue`, which is one marker or a JSON array of them."""
    if not text.startswith('["'):
        return (text,)
    try:
        markers = json.loads(text)
    except ValueError:
        markers = [None]
    if not all(isinstance(marker, str) for marker in markers):
        raise InvalidOptionError(f"{name} {text} is not a JSON array of strings")
    return tuple(markers)


def strptime_format(pattern: str) -> str:
    """Translate a date or time pattern for `strptime`. Raise `InvalidOptionError` unless it identifies a day."""

    def translate(token: re.Match[str]) -> str:
        if token[1] is not None:
            return token[1] or "'"
        for letters, directive in _DIRECTIVES.items():
            if re.fullmatch(letters, token[0]):
                return directive
        raise InvalidOptionError(f"the pattern {pattern!r} has the unknown part {token[0]}", hint=_PATTERN_HINT)

    found = pattern if "%" in pattern else _TOKEN.sub(translate, pattern)
    # A pattern without a year is not tried, because `strptime` warns about it.
    has_year = not _YEAR_DIRECTIVES.isdisjoint(re.findall(r"%[EO]?(.)", found))
    try:
        parsed = datetime.strptime(_PROBE.strftime(found), found) if has_year else None  # noqa: DTZ007  no zone is used
    except ValueError, re.error:
        parsed = None
    if parsed is None or parsed.date() != _PROBE.date() or parsed.hour not in {0, _PROBE.hour} or "%Z" in found:
        raise InvalidOptionError(f"the pattern {pattern!r} does not identify one day and hour", hint=_PATTERN_HINT)
    return found
