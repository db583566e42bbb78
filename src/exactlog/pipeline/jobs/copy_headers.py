"""The rules for a copied record's headers, in SQL, because the rows of Spark's Kafka source never reach Python."""

from exactlog.core.group.share.dead_letter_format import GROUP_HEADER, REDRIVE_HEADER, TOPIC_HEADER
from exactlog.core.journal.event_journal_format import ACTION_HEADER


def is_plain_sql(target_topic: str | None) -> str:
    """Return the condition that a record is not a journal's action in its target. See `topic_kinds.kind_of`."""
    target = "CAST(topic AS BINARY)" if target_topic is None else _binary(target_topic)
    is_returned = f"exists(headers, h -> h.name = '{TOPIC_HEADER}' AND h.value <=> {target})"
    is_action = f"array_contains(headers.name, '{ACTION_HEADER}')"
    is_letter = f"array_contains(headers.name, '{GROUP_HEADER}')"
    return f"headers IS NULL OR NOT {is_action} OR ({is_letter} AND NOT {is_returned})"


def moved_headers_sql(target_topic: str | None) -> str:
    """Return the column `headers` for the target. See `dead_letter_format.moved_headers`."""
    if target_topic is None:
        return "headers"
    names_source = f"h.name = '{REDRIVE_HEADER}' AND startswith(h.value, CAST(concat(topic, ':') AS BINARY))"
    moved = f"concat({_binary(target_topic)}, substring(h.value, length(topic) + 1))"
    header = f"named_struct('name', h.name, 'value', if({names_source}, {moved}, h.value))"
    return f"transform(headers, h -> {header}) AS headers"


def _binary(text: str) -> str:
    return f"X'{text.encode().hex()}'"
