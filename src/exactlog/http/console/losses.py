"""Counts the dead letters and the waiting records that the deletion of a topic or a group affects."""

from collections import Counter
from time import monotonic
from typing import Final

from msgspec import Struct

from exactlog.core.group.waiting import Waiting
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.errors import ExactlogError
from exactlog.http.caller import Caller
from exactlog.http.console.dead_letters import dead_letter_in, letter_filter, letter_states
from exactlog.http.console.rendering import OPENING_WAIT_S
from exactlog.http.exchange import Exchange
from exactlog.http.operations.browsing import browse
from exactlog.http.operations.groups import describe_groups
from exactlog.http.operations.selection import Cursor, Selection

_PAGE_RECORDS: Final = 500
_COUNTING_S_MAX: Final = 3.0


class PendingLetters(Struct):
    """The letters of a topic that no redrive has finished, by group.

    Attributes:
        is_complete: false if older letters were not counted.
        error: why the topic could not be searched.
    """

    topic: str
    counts: Counter[str]
    is_complete: bool = True
    error: str = ""


async def pending_letters(exchange: Exchange, name: str, group_id: str | None = None) -> PendingLetters:
    """Count letters from the newest on. A topic whose newest records are not letters is taken to have none."""
    caller, pending = exchange.caller, PendingLetters(name, Counter())
    if not caller.allows(Operation.READ, ResourceType.TOPIC, name):
        pending.error = "you may not read the topic"
        return pending
    deadline = monotonic() + _COUNTING_S_MAX
    position: Selection | Cursor = Selection(header=None if group_id is None else letter_filter(group_id))
    is_letter_topic = group_id is not None
    try:
        topic = caller.topic(name, Operation.READ)
        while True:
            page = await browse(caller, exchange.server.pacer, name, position, limit=_PAGE_RECORDS)
            states = await letter_states(caller, topic, page.found)
            for partition, each in page.found:
                if (letter := dead_letter_in(topic, each)) is not None:
                    is_letter_topic = True
                    if states.get((partition, each.record.offset)) not in {"resent", "redriven"}:
                        pending.counts[letter.group_id] += 1
            if not is_letter_topic or not page.remaining:
                break
            if monotonic() > deadline:
                pending.is_complete = False
                break
            position = page.cursor
    except (ExactlogError, OSError) as error:  # a topic must be deletable, even if it cannot be read
        pending.error = str(error)
    return pending


async def waiting_records(caller: Caller, name: str, group_ids: list[str]) -> list[tuple[str, Waiting]]:
    """Return the processors among these groups that have unread records in a topic that is or may be delayed."""
    described = await describe_groups(caller, group_ids, topic=name, wait_s=OPENING_WAIT_S)
    return [(each.group, row) for each in described for row in each.waiting or () if row.unread and row.kind != "input"]
