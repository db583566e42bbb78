"""Embeds JSON text in other JSON without reformatting it."""

from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.text.json_depth import is_too_deep
from exactlog.type_preparation import prepared

NESTING_MAX: Final = 800
"""The depth of new JSON. A reader that recurses in Python gets 1,000 levels, less the depth of its own call stack."""

_validate: Final = msgspec.json.Decoder(prepared(msgspec.Raw)).decode


def check_nesting(text: str, *, what: str) -> None:
    """Raise `JournalInputError` for new JSON that a reader might not parse. Copies of stored events are not checked."""
    if len(text) > NESTING_MAX and is_too_deep(text.encode(errors="replace"), NESTING_MAX):
        raise JournalInputError(
            f"{what} is nested more than {NESTING_MAX} levels deep, so a reader might fail on it",
            hint="flatten the value, or pass it as text or bytes",
        )


def raw_json(text: str, *, what: str) -> msgspec.Raw:
    """Validate JSON text and wrap it for embedding.

    Raises:
        JournalInputError: the text is not exactly one JSON value. The message calls it `what`.
    """
    try:
        content = text.encode()
        _validate(content)
    except (msgspec.DecodeError, UnicodeEncodeError) as error:
        raise JournalInputError(f"{what} is not JSON: {error}") from None
    except RecursionError:
        check_nesting(text, what=what)
        raise  # the caller's own stack is too deep
    return msgspec.Raw(content)


def text_of(raw: msgspec.Raw) -> str:
    """Return the text of an embedded value."""
    return bytes(raw).decode()


def data_of(raw: msgspec.Raw | UnsetType) -> str | None:
    """Return the text of an optional field. As in kafka-journal, null is the same as absent."""
    text = None if raw is UNSET else text_of(raw)
    return None if text == "null" else text


def raw_data(text: str | None) -> msgspec.Raw | UnsetType:
    """Wrap an optional field, which is omitted if `text` is None. Raises `JournalInputError` for invalid JSON."""
    return UNSET if text is None else raw_json(text, what="the metadata")
