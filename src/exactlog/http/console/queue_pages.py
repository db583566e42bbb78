"""The parts of a share group's page that a consumer group lacks, and the pages of a group's dead letters."""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct
from starlette.responses import Response

from exactlog.client.redrive import Redrive
from exactlog.client.redrive_plan import plan_redrive
from exactlog.core.config.group_configs import DEAD_LETTER_TOPIC_KEY
from exactlog.core.group.limits import REDRIVE_SUFFIX
from exactlog.core.group.share.dead_letter_format import (
    MESSAGES,
    DeadLetter,
    decode_dead_letter,
    own_dead_letter_topic,
)
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.errors import ExactlogError, NotFoundError
from exactlog.core.record.record_format import Record
from exactlog.http.console import formats
from exactlog.http.console.dead_letters import find_letter_topics, letter_filter, letter_states, name_readers
from exactlog.http.console.rendering import IdQuery, redirect, render
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.models import GroupDetail
from exactlog.http.operations.browsing import browse
from exactlog.http.operations.record_decoding import decode_records
from exactlog.http.operations.selection import Selection

_ROWS_MAX: Final = 10
_CAUSES: Final = {message: cause.name.lower() for cause, message in MESSAGES.items()}


class _LetterRow(Struct, frozen=True, kw_only=True):
    """A dead letter in `partition` of the dead-letter topic."""

    partition: int
    record: Record
    letter: DeadLetter
    cause: str
    key: bytes | None
    value: bytes | None
    state: str | None


class QueueView(Struct, kw_only=True):
    """A share group's settings and newest dead letters.

    Attributes:
        letter_filter: the header filter that finds all of its dead letters.
        unlisted: why the dead letters cannot be listed.
    """

    settings: Mapping[str, str | None]
    overrides: Mapping[str, str | None]
    dead_letter_topic: str | None
    letter_filter: str
    letters: list[_LetterRow] = []
    unlisted: str = ""
    may_redrive: bool = False


async def queue_view(exchange: Exchange, group: GroupDetail) -> QueueView | None:
    """Return None for a consumer group, and for a user who may not see the settings."""
    caller, group_id = exchange.caller, group.group
    if group.protocol_type != "share" or not caller.allows(Operation.DESCRIBE_CONFIGS, ResourceType.GROUP, group_id):
        return None
    client = await caller.client()
    settings = await client.describe_group_configs(group_id)
    topic = settings[DEAD_LETTER_TOPIC_KEY]
    view = QueueView(
        settings=settings,
        overrides=await client.describe_group_configs(group_id, include_defaults=False),
        dead_letter_topic=topic,
        letter_filter=letter_filter(group_id),
    )
    if not topic:
        return view
    if not caller.allows(Operation.READ, ResourceType.TOPIC, topic):
        view.unlisted = f"you may not read topic {topic}"
        return view
    try:
        view.letters = await _newest_letters(exchange, group_id, topic, view.letter_filter)
    except ExactlogError as error:  # the rest of the page matters most when this topic is broken
        is_unused = isinstance(error, NotFoundError) and topic == own_dead_letter_topic(group_id)
        view.unlisted = "" if is_unused else str(error)
        return view
    view.may_redrive = (
        caller.allows(Operation.READ, ResourceType.GROUP, group_id + REDRIVE_SUFFIX)
        and caller.allows(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, group_id + REDRIVE_SUFFIX)
        and any(caller.allows(Operation.WRITE, ResourceType.TOPIC, each.topic) for each in group.offsets)
    )
    return view


async def _newest_letters(exchange: Exchange, group_id: str, topic: str, header: str) -> list[_LetterRow]:
    caller = exchange.caller
    page = await browse(caller, exchange.server.pacer, topic, Selection(header=header), limit=_ROWS_MAX)
    decoded = await decode_records(caller, [each for _, each in page.found])
    states = await letter_states(caller, caller.topic(topic, Operation.READ), page.found)
    rows = []
    for (partition, found), parts in zip(page.found, decoded, strict=True):
        letter = decode_dead_letter(found.record)
        if letter is None or letter.group_id != group_id:
            continue
        row = _LetterRow(
            partition=partition,
            record=found.record,
            letter=letter,
            cause=_CAUSES.get(letter.message, "failed"),
            key=formats.readable(found.record.key, parts.key),
            value=formats.readable(found.record.value, parts.value),
            state=states.get((partition, found.record.offset)),
        )
        rows.append(row)
    return rows


async def _confirm_redrive(exchange: Exchange) -> Response:
    notes: list[str] = []

    def keep_first(note: str) -> None:
        if len(notes) < _ROWS_MAX:
            notes.append(note)

    client = await exchange.caller.client()
    plan = await plan_redrive(client, exchange.query(IdQuery).id)
    run = Redrive(client, plan, keep_first)
    await exchange.unless_disconnected(run.preview())
    others = await name_readers(exchange.caller, plan.group_id, plan.sources, notes)
    return render(exchange, "group_redrive", plan=plan, counts=run.counts, notes=notes, others=others)


async def _redrive(exchange: Exchange) -> Response:
    group_id = exchange.query(IdQuery).id
    async with exchange.caller.changing() as client:
        run = Redrive(client, await plan_redrive(client, group_id), lambda _: None)  # the preview has the details
        await run.apply()
    not_resent = run.counts.expired + run.counts.skipped
    return redirect(exchange, "/group", id=group_id, resent=run.counts.resent, not_resent=not_resent)


async def _processor_letters(exchange: Exchange) -> Response:
    group_id = exchange.query(IdQuery).id
    exchange.caller.require(Operation.DESCRIBE, ResourceType.GROUP, group_id)
    topics, errors = await exchange.unless_disconnected(find_letter_topics(exchange, group_id))
    header = letter_filter(group_id)
    if len(topics) == 1 and not errors:
        return redirect(exchange, f"/topics/{topics[0]}", header=header)
    return render(exchange, "group_letters", group_id=group_id, topics=topics, header=header, errors=errors[:_ROWS_MAX])


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (
    ("GET", "/group/letters", _processor_letters),
    ("GET", "/group/redrive", _confirm_redrive),
    ("POST", "/group/redrive", _redrive),
)
