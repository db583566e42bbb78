"""Checks on the arguments of write calls. They run before anything is sent, and raise `JournalInputError`.

A record in the log cannot be taken back. So every value that a reader could not decode, or that a store would later
reject, has to be rejected here.
"""

import inspect
from collections.abc import Iterable, Mapping
from typing import Final, cast
from uuid import UUID

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.event_journal_format import ACTION_HEADER
from exactlog.core.journal.json_text import raw_json
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.payload import BinaryPayload, JsonPayload, Payload, TextPayload
from exactlog.core.model.arguments import ArgumentChecks
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.model.topic_name import reason_name_is_invalid

NAME_BYTES_MAX: Final = 65_000
"""Limit for a journal id, a tag and a header name. They are keys in Cassandra, which allows 65,535 bytes per key."""

REPEATED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Limit for the metadata and headers of an append times its number of events. A store repeats them in every row."""

_CHECKS: Final = ArgumentChecks(JournalInputError, JournalInputError)
check_integer: Final = _CHECKS.integer
check_text: Final = _CHECKS.text
check_exception_types: Final = _CHECKS.exception_types
check_number: Final = _CHECKS.number
check_time_ms: Final = _CHECKS.time_ms


def check_items(values: object, *, what: str) -> tuple[object, ...]:
    """Return the items of a collection. Reject a single value that merely happens to be iterable."""
    _CHECKS.items(what, values)
    return tuple(cast("Iterable[object]", values))


def check_ordered_items(values: object, *, what: str) -> tuple[object, ...]:
    """Return the items of a collection whose order matters. A set would give them in any order."""
    _CHECKS.ordered_items(what, values)
    return tuple(cast("Iterable[object]", values))


def check_function(function: object, *, what: str, hint: str) -> None:
    """Reject a value that cannot be called, or whose result would have to be awaited."""
    if not callable(function) or inspect.iscoroutinefunction(function):
        found = "an async function" if callable(function) else f"a {type(function).__name__} object"
        raise JournalInputError(f"{what} must be a function, not {found}", hint=hint)


def check_topic(topic: object) -> str:
    """Return a topic name. No topic can have an invalid one, so reading it would silently find nothing."""
    name = check_text("a topic", topic)
    if (reason := reason_name_is_invalid(name)) is not None:
        raise JournalInputError(f"the topic name is invalid: {reason}", hint="name one topic, without wildcards")
    return name


def check_topic_prefixes(prefixes: object, *, what: str) -> tuple[str, ...]:
    """Return the beginnings of topic names. Reject one that no topic can have, such as a pattern."""
    checked = names_of(prefixes, what=what)
    for prefix in checked:
        if reason_name_is_invalid(prefix) is not None and prefix not in {"", ".", ".."}:
            raise JournalInputError(
                f"no topic name starts with {prefix!r}",
                hint="pass each prefix separately, without wildcards; the empty prefix selects all topics",
            )
    return checked


def names_of(names: object, *, what: str) -> tuple[str, ...]:
    """Return names that select topics or tags. A single string is one name, not a sequence of letters."""
    return _CHECKS.names(what, names)


def check_tags(tags: object) -> frozenset[str]:
    """Return the tags as a set."""
    return frozenset(check_text("a tag", tag, bytes_max=NAME_BYTES_MAX) for tag in check_items(tags, what="tags"))


def check_event_id(event_id: object) -> str:
    """Return an event id as text. A UUID is converted to its canonical form."""
    return str(event_id) if isinstance(event_id, UUID) else check_text("an event id", event_id)


def check_headers(headers: object) -> dict[str, str]:
    """Return a copy of the record headers of an append."""
    if not isinstance(headers, Mapping):
        raise JournalInputError(f"headers must be a dict of str, not {type(headers).__name__}")
    if ACTION_HEADER in headers:
        raise JournalInputError(f"the header name {ACTION_HEADER} is reserved", hint="use another name")
    return {
        check_text("a header name", name, bytes_max=NAME_BYTES_MAX): check_text(f"header {name!r}", value)
        for name, value in headers.items()
    }


def check_payload(payload: object) -> Payload | None:
    """Return the result of a codec's `encode` if it is a valid payload."""
    match payload:
        case None | BinaryPayload(bytes()):
            return payload
        case TextPayload(content):
            check_text("a text payload", content)
            return payload
        case JsonPayload(str(content)):
            raw_json(content, what="a JSON payload")
            return payload
        case _:
            raise JournalInputError(
                f"the codec returned an invalid {type(payload).__name__}",
                hint="return None, BinaryPayload(bytes), TextPayload(str) or JsonPayload(str) from encode()",
            )


def check_event_id_list(event_ids: object) -> tuple[str, ...]:
    """Return the `event_ids` argument as texts. None means that the events have no ids."""
    return () if event_ids is None else tuple(map(check_event_id, check_ordered_items(event_ids, what="event_ids")))


def check_key(key: object) -> JournalKey:
    """Return the key for `journals[topic, id]`. A UUID or an integer stands for its text."""
    match key:
        case (topic, UUID() as key_id):
            return JournalKey(check_topic(topic), str(key_id))
        case (topic, int() as number) if not isinstance(number, bool):
            return JournalKey(check_topic(topic), str(int(number)))
        case (topic, key_id):
            return JournalKey(check_topic(topic), check_text("a journal id", key_id))
        case _:
            raise JournalInputError(f"{key!r} is not a journal key", hint='write journals["topic", "id"]')


def check_offsets(offsets: object) -> dict[TopicPartition, Offset]:
    """Return a copy of the consumer offsets that a transaction is to commit."""
    if not isinstance(offsets, Mapping):
        raise JournalInputError(f"offsets must be a dict from TopicPartition to offset, not {type(offsets).__name__}")
    checked = {}
    for key, offset in offsets.items():
        match key:
            case (str(topic), int(partition)):
                checked[TopicPartition(topic, partition)] = Offset(check_integer("an offset", offset))
            case _:
                raise JournalInputError(f"a key of offsets must be a TopicPartition, not {key!r}")
    return checked


def check_row_sizes(
    payloads: Iterable[Payload | None], repeated: Iterable[str | None], *, row_bytes_max: int | None
) -> None:
    """Check the rows that a store will write: one per payload, each with a copy of the `repeated` texts."""
    payloads = tuple(payloads)
    repeated_bytes = sum(len(text.encode()) for text in repeated if text)
    if repeated_bytes * len(payloads) > REPEATED_BYTES_MAX:
        raise JournalInputError(
            f"the store would repeat {repeated_bytes} bytes of metadata and headers for each of {len(payloads)} "
            f"events, and the limit for one append is {REPEATED_BYTES_MAX} bytes",
            hint="append fewer events at a time, or move the data into an event",
        )
    if row_bytes_max is None:
        return
    for payload in payloads:
        content = b"" if payload is None else payload.content
        size = repeated_bytes + len(content.encode() if isinstance(content, str) else content)
        if size > row_bytes_max:
            raise JournalInputError(
                f"an event or snapshot has {size} bytes with its metadata, and the store's limit is {row_bytes_max}",
                hint="split it, or store the data elsewhere and keep a reference",
            )
