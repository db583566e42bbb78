"""How a repeated command is recognized: by an idempotency key in a record header, or by its event ids."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.new_actions import NewEvent
from exactlog.core.journal.transaction_key_format import CAUGHT_ERRORS_HEADER, TRANSACTION_KEY_HEADER
from exactlog.core.journal.validation import NAME_BYTES_MAX, check_event_id_list, check_text

IDEMPOTENCY_HEADER: Final = "exactlog.idempotency-key"
_KEY_HEADERS: Final = frozenset({IDEMPOTENCY_HEADER, TRANSACTION_KEY_HEADER, CAUGHT_ERRORS_HEADER})


class CommandId(NamedTuple):
    """The identity of a command within one journal. A match of either field is a repetition."""

    key: str | None
    event_ids: tuple[str, ...]

    def matches(self, events: Sequence[NewEvent], headers: Mapping[str, str]) -> bool:
        """Return whether an append with these events and headers came from this command."""
        if self.key is not None and headers.get(IDEMPOTENCY_HEADER) == self.key:
            return True
        return tuple(event.event_id for event in events) == self.event_ids


def command_id(key: object, event_ids: object) -> CommandId | None:
    """Validate the arguments that identify a command. Return None if it has neither."""
    ids = check_event_id_list(event_ids)
    if key is None:
        return CommandId(None, ids) if ids else None
    return CommandId(check_idempotency_key(key), ids)


def check_idempotency_key(key: object) -> str:
    """Return the text of a key."""
    text = check_text("idempotency_key", str(key) if isinstance(key, UUID) else key, bytes_max=NAME_BYTES_MAX)
    if not text:
        raise JournalInputError(
            "idempotency_key is empty, so unrelated commands would share it", hint="pass None if there is no key"
        )
    return text


def own_headers(headers: Mapping[str, str]) -> Mapping[str, str]:
    """Return headers without the keys, so that a handler which forwards them uses none up in another journal."""
    if _KEY_HEADERS.isdisjoint(headers):
        return headers
    return {name: value for name, value in headers.items() if name not in _KEY_HEADERS}
