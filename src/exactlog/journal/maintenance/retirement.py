"""Removes a topic from the log and from the store.

The topic is deleted first, because a replicator would otherwise fill the store again.
"""

from typing import NamedTuple

from exactlog.core.journal.errors import JournalInputError, StoreMismatch
from exactlog.core.journal.validation import check_topic
from exactlog.core.model.errors import NotFoundError, UnsupportedError
from exactlog.journal.log.store_binding import checked_topic, describe, histories_of
from exactlog.journal.log.store_positions import StorePositions
from exactlog.journal.parts import Parts
from exactlog.journal.store_ports import RetiringStore, RowSecuredStore


class Retirement(NamedTuple):
    """The places that have a topic."""

    is_in_log: bool
    is_in_store: bool


async def plan_retirement(parts: Parts, topic: str) -> Retirement:
    """Return what `retire` would delete.

    Raises:
        JournalInputError: the topic has other records than actions.
        StoreMismatch: the log and the store have different topics of this name, and both have data.
    """
    positions = await StorePositions.read(parts.store, check_topic(topic))
    is_in_store = not positions.is_empty
    try:
        found = await describe(parts.client, topic)
    except NotFoundError:
        return Retirement(is_in_log=False, is_in_store=is_in_store)
    hint = f"check the broker's address; if the topic is not needed, run `exactlog topic delete {topic}` first"
    # An empty topic needs no check. A client may have created it again after it was deleted.
    if any(history.end_offset for history in (await histories_of(parts.client, found)).values()):
        if await parts.log.holds_actions(topic, found.partition_count) is False:
            raise JournalInputError(f"cannot retire topic {topic}: it has records that are not a journal's", hint=hint)
        try:
            await checked_topic(parts.client, parts.store, topic)
        except StoreMismatch as error:
            raise StoreMismatch(f"cannot retire topic {topic}: {error}", hint=hint) from error
    return Retirement(is_in_log=True, is_in_store=is_in_store)


async def retire(parts: Parts, topic: str) -> Retirement:
    """Delete a topic with its journals and snapshots. It is safe to repeat, and raises as `plan_retirement`."""
    if not isinstance(parts.store, RetiringStore):
        raise UnsupportedError(f"cannot retire topic {topic}: the store has no method drop_topic")
    plan = await plan_retirement(parts, topic)
    if isinstance(parts.store, RowSecuredStore):
        await parts.store.check_deletable(topic)
    if plan.is_in_log:
        await parts.client.delete_topic(topic)
    await parts.store.drop_topic(topic)
    return plan
