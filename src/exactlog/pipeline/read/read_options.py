"""Parses and validates the options of a read before anything is opened.

Spark passes option names in lower case. Errors use the documented spelling.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, Literal, TypeVar
from urllib.parse import unquote, urlsplit

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.config.definition import nearest_name
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.pipeline.connection import Connection, connection_to, split_security_options
from exactlog.pipeline.errors import InvalidOptionError as InvalidOptionError  # noqa: PLC0414  its released import path

T = TypeVar("T")

Start = Literal["earliest", "latest"]
"""A named starting position of a stream."""

BYTES_PER_PARTITION_DEFAULT: Final = 64 * 1024 * 1024
"""The approximate amount of the log that one task reads."""

_WHOLE_PARTITION: Final = str(1 << 60)
_NUMBER_MAX: Final = 2**63 - 1
_NUMBER: Final = re.compile(r"[0-9]{1,19}")
_SIZE: Final = re.compile(r"([0-9]{1,19})\s*([kmgKMG]?)[bB]?")
_SIZE_UNITS: Final = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30}
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_ISOLATION_LEVELS: Final = {level.name.lower(): level for level in IsolationLevel}

_VERSION_OPTIONS: Final = ("versionAsOf", "timestampAsOf", "startingVersion", "endingVersion")
_PAST_OPTIONS: Final = ("versionAsOf", "timestampAsOf", "endingVersion")
_BATCH_OPTIONS: Final = (*_PAST_OPTIONS, "pushDown")
_STREAM_OPTIONS: Final = ("startingOffsets", "maxRowsPerTrigger", "maxBytesPerTrigger")
READ_OPTION_NAMES: Final = (
    "path",
    "bootstrap",
    "topics",
    "versionAsOf",
    "timestampAsOf",
    "startingVersion",
    "endingVersion",
    "isolation",
    "includeControl",
    "maxBytesPerPartition",
    "pushDown",
    "startingOffsets",
    "maxRowsPerTrigger",
    "maxBytesPerTrigger",
)


class ReadOptions(Struct, frozen=True, kw_only=True):
    """The validated options of a read. Spark sends them to its workers.

    Attributes:
        path: a data directory or a partition directory. None if a broker is read.
        bootstrap: comma-separated `host:port` addresses. None if a directory is read.
        client_properties: see `Connection.properties`.
        topics: the topics to read. Empty means all except internal topics.
        version_as_of: the delta version at which each partition is read.
        timestamp_as_of_ms: the time at which each partition is read, in milliseconds since the epoch.
        starting_version: the first version whose rows are read, or the starting position of a stream.
        ending_version: the last version whose rows are read, as they were visible at that version. Rows of a
            transaction that was open then are missing from this range and from the next. Use a stream to read every row
            incrementally.
        isolation: whether records of open and aborted transactions are excluded.
        include_control: whether transaction markers are returned as rows.
        bytes_per_partition_max: the approximate amount of the log for one task.
        push_down: whether filters narrow the read. It is ignored on Spark 4.2.
        starting_offsets: the starting position of a stream from a broker.
        rows_per_trigger_max: the row limit of a micro-batch, or None.
        bytes_per_trigger_max: the byte limit of a micro-batch, or None.
    """

    path: str | None = None
    bootstrap: str | None = None
    client_properties: tuple[tuple[str, str], ...] = ()
    topics: tuple[str, ...] = ()
    version_as_of: int | None = None
    timestamp_as_of_ms: int | None = None
    starting_version: int | Start | None = None
    ending_version: int | None = None
    isolation: IsolationLevel = IsolationLevel.READ_COMMITTED
    include_control: bool = False
    bytes_per_partition_max: int = BYTES_PER_PARTITION_DEFAULT
    push_down: bool = False
    starting_offsets: Start | None = None
    rows_per_trigger_max: int | None = None
    bytes_per_trigger_max: int | None = None

    @property
    def connection(self) -> Connection | None:
        """Return the broker to read, or None for a directory."""
        if self.bootstrap is None:
            return None
        return replace(connection_to(self.bootstrap), properties=self.client_properties)


def options_of_log(
    path: str | Path | None, bootstrap: str | Connection | None, topics: Iterable[str]
) -> dict[str, str]:
    """Build the options that select a log and its topics. No topics means all except internal ones."""
    where = None if path is None else str(Path(path).absolute())  # Workers may have another working directory.
    named = {"path": where, "topics": join_topics(topics)}
    broker = {} if bootstrap is None else connection_to(bootstrap).options()
    return broker | {name: value for name, value in named.items() if value is not None}


def join_topics(topics: Iterable[str]) -> str | None:
    """Build the value of the option `topics`, or return None for all topics."""
    if isinstance(topics, str):
        raise InvalidOptionError(
            f"topics must be a list of names, not the string {topics!r}", hint=f"Pass [{topics!r}]."
        )
    return ",".join(topics) or None


def options_of_ordered_batches(bytes_per_batch: int) -> dict[str, str]:
    """Build stream options under which one task reads each partition, which keeps its order."""
    return {"maxBytesPerTrigger": str(bytes_per_batch), "maxBytesPerPartition": _WHOLE_PARTITION}


def parse_read_options(options: Mapping[str, str], *, is_stream: bool = False) -> ReadOptions:
    """Parse the options of `spark.read`, or of `spark.readStream` if `is_stream`. Names are case-insensitive.

    Raises:
        InvalidOptionError: an option is unknown, malformed, missing, or conflicts with another.
    """
    properties, others = split_security_options(options)
    given = _by_documented_name(others)
    _reject_misplaced(given, is_stream=is_stream)
    parsed = ReadOptions(
        path=_parse(given, "path", _parse_path),
        bootstrap=_parse(given, "bootstrap", _parse_text),
        client_properties=properties,
        topics=_parse_or(given, "topics", _parse_topics, ()),
        version_as_of=_parse(given, "versionAsOf", _parse_number),
        timestamp_as_of_ms=_parse(given, "timestampAsOf", _parse_time),
        starting_version=_parse(given, "startingVersion", _parse_start if is_stream else _parse_number),
        ending_version=_parse(given, "endingVersion", _parse_number),
        isolation=_parse_or(given, "isolation", _parse_isolation, IsolationLevel.READ_COMMITTED),
        include_control=_parse_or(given, "includeControl", _parse_boolean, default=False),
        bytes_per_partition_max=_parse_or(given, "maxBytesPerPartition", _parse_size, BYTES_PER_PARTITION_DEFAULT),
        push_down=_parse_or(given, "pushDown", _parse_boolean, default=False),
        starting_offsets=_parse(given, "startingOffsets", _parse_named_start),
        rows_per_trigger_max=_parse(given, "maxRowsPerTrigger", _parse_positive),
        bytes_per_trigger_max=_parse(given, "maxBytesPerTrigger", _parse_size),
    )
    _check_source(given)
    _check_versions(parsed)
    return parsed


def _by_documented_name(options: Mapping[str, str]) -> dict[str, str]:
    documented = {name.lower(): name for name in READ_OPTION_NAMES}
    given = {}
    for name, value in options.items():
        known = documented.get(name.lower())
        if known is None:
            nearest = nearest_name(name.lower(), documented)
            did_you_mean = f"did you mean {documented[nearest]}? " if nearest else ""
            raise InvalidOptionError(
                f"{name} is not a read option of exactlog",
                hint=f"{did_you_mean}The options are {', '.join(READ_OPTION_NAMES)}.",
            )
        given[known] = value
    return given


def _reject_misplaced(given: Mapping[str, str], *, is_stream: bool) -> None:
    """Reject a batch option in a stream, and a stream option in a batch read."""
    for name in _BATCH_OPTIONS if is_stream else _STREAM_OPTIONS:
        if name not in given:
            continue
        if name in _PAST_OPTIONS:
            raise InvalidOptionError(
                f"{name} is an option of spark.read; a stream has no end version",
                hint="Use spark.read for a past version, or startingVersion to set where the stream starts.",
            )
        own, other = ("spark.read", "spark.readStream") if is_stream else ("spark.readStream", "spark.read")
        raise InvalidOptionError(f"{name} is an option of {own}, not of {other}", hint="Remove the option.")


def _check_source(given: Mapping[str, str]) -> None:
    """Require exactly one of `path` and `bootstrap`, and only options that suit it."""
    if "path" in given and "bootstrap" in given:
        raise InvalidOptionError(
            "path and bootstrap are both given", hint="give the path of a data directory, or a broker's host:port"
        )
    if "path" not in given and "bootstrap" not in given:
        raise InvalidOptionError(
            "neither path nor bootstrap is given",
            hint='name what to read: option("path", DATA_DIR) or option("bootstrap", "host:port")',
        )
    if "bootstrap" in given:
        version_option = next((name for name in _VERSION_OPTIONS if name in given), None)
        if version_option is not None:
            raise InvalidOptionError(
                f"{version_option} cannot be used with bootstrap: a broker's clients do not see delta versions",
                hint="read the data directory itself, with the option path",
            )
    elif "startingOffsets" in given:
        raise InvalidOptionError(
            "startingOffsets cannot be used with path: a stream from a directory starts at a delta version",
            hint="use startingVersion",
        )


def _check_versions(options: ReadOptions) -> None:
    """Reject conflicting version options, and a range that ends before it starts."""
    starting, ending = options.starting_version, options.ending_version
    named = {
        "versionAsOf": options.version_as_of,
        "timestampAsOf": options.timestamp_as_of_ms,
        "startingVersion or endingVersion": starting if ending is None else ending,
    }
    ways = [name for name, value in named.items() if value is not None]
    if len(ways) > 1:
        raise InvalidOptionError(
            f"{ways[0]} cannot be combined with {ways[1]}",
            hint="versionAsOf and timestampAsOf read a whole snapshot. startingVersion and endingVersion read only "
            "what those versions added.",
        )
    if isinstance(starting, int) and ending is not None and ending < starting:
        raise InvalidOptionError(
            f"endingVersion {ending} is before startingVersion {starting}", hint="both ends are part of the range"
        )


def _parse(given: Mapping[str, str], name: str, parse: Callable[[str, str], T]) -> T | None:
    text = given.get(name)
    return None if text is None else parse(name, text.strip())


def _parse_or(given: Mapping[str, str], name: str, parse: Callable[[str, str], T], default: T) -> T:
    found = _parse(given, name, parse)
    return default if found is None else found


def _parse_text(name: str, text: str) -> str:
    if not text:
        raise InvalidOptionError(f"{name} is empty")
    return text


def _parse_path(name: str, text: str) -> str:
    _parse_text(name, text)
    parts = urlsplit(text)
    if parts.scheme == "file" and parts.netloc in {"", "localhost"}:
        return unquote(parts.path)
    if "://" in text or parts.scheme == "file":
        raise InvalidOptionError(
            f"{name} {text} is not a directory that this machine can open as a file",
            hint="give a local path, or one on a file system that all machines have mounted",
        )
    return text


def _parse_topics(name: str, text: str) -> tuple[str, ...]:
    topics = tuple(dict.fromkeys(topic for part in text.split(",") if (topic := part.strip())))
    if not topics:
        raise InvalidOptionError(f"{name} names no topic", hint="separate names by commas; leave it out to read all")
    return topics


def _parse_number(name: str, text: str) -> int:
    if not _NUMBER.fullmatch(text) or int(text) > _NUMBER_MAX:
        raise InvalidOptionError(f"{name} must be a non-negative integer, not {text!r}")
    return int(text)


def _parse_positive(name: str, text: str) -> int:
    number = _parse_number(name, text)
    if not number:
        raise InvalidOptionError(f"{name} must be at least 1")
    return number


def _parse_size(name: str, text: str) -> int:
    match = _SIZE.fullmatch(text)
    size = int(match[1]) * _SIZE_UNITS[match[2].lower()] if match else 0
    if not 0 < size <= _NUMBER_MAX:
        raise InvalidOptionError(f"{name} must be a positive number of bytes, not {text!r}", hint="for example 64m")
    return size


def _parse_boolean(name: str, text: str) -> bool:
    if text.lower() not in {"true", "false"}:
        raise InvalidOptionError(f"{name} must be true or false, not {text!r}")
    return text.lower() == "true"


def _parse_isolation(name: str, text: str) -> IsolationLevel:
    level = _ISOLATION_LEVELS.get(text.lower())
    if level is None:
        raise InvalidOptionError(f"{name} must be {' or '.join(_ISOLATION_LEVELS)}, not {text!r}")
    return level


def _parse_start(name: str, text: str) -> int | Start:
    if _NUMBER.fullmatch(text):
        return _parse_number(name, text)
    if text.lower() in {"earliest", "latest"}:
        return _parse_named_start(name, text)
    raise InvalidOptionError(f"{name} must be earliest, latest, or the number of a delta version, not {text!r}")


def _parse_named_start(name: str, text: str) -> Start:
    match text.lower():
        case "earliest":
            return "earliest"
        case "latest":
            return "latest"
        case _:
            raise InvalidOptionError(f"{name} must be earliest or latest, not {text!r}")


def _parse_time(name: str, text: str) -> int:
    """Parse epoch milliseconds or an ISO 8601 time. A time without a zone is in UTC."""
    if _NUMBER.fullmatch(text):
        return _parse_number(name, text)
    try:
        instant = datetime.fromisoformat(text)
    except ValueError:
        instant = _EPOCH - timedelta(days=1)
    aware = instant if instant.tzinfo is not None else instant.replace(tzinfo=UTC)
    if aware < _EPOCH:
        raise InvalidOptionError(
            f"{name} must be a time in 1970 or later, not {text!r}",
            hint="for example 2026-11-27T10:00:00Z, or milliseconds since 1970",
        )
    return (aware - _EPOCH) // timedelta(milliseconds=1)
