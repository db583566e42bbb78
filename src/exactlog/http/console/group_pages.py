"""The pages that list, describe, reset and delete consumer groups."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Final, Literal

import msgspec
from starlette.responses import Response

from exactlog.broker.handling.delay_reports import delay_report
from exactlog.broker.handling.turns import CHEAP_ENTRIES_PER_TURN, in_turns
from exactlog.client.pending_letters import LetterSearch
from exactlog.core.group.limits import is_lag_report, is_processor_group, is_sink_record, purpose_note
from exactlog.core.group.load_records import LOAD_PREFIX, loaded_topic
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.http.caller import Caller
from exactlog.http.console import charts
from exactlog.http.console.dead_letters import find_letter_topics
from exactlog.http.console.forms import with_query_form
from exactlog.http.console.group_alarms import find_waiting_letters
from exactlog.http.console.group_lag import blockers_of, with_uncommitted
from exactlog.http.console.queue_pages import queue_view
from exactlog.http.console.rendering import (
    OPENING_WAIT_S,
    IdQuery,
    ListPage,
    ListQuery,
    paginate,
    redirect,
    render,
    sort_rows,
)
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.models import (
    Count,
    Group,
    GroupDetail,
    Input,
    Limit,
    Name,
    NewOffset,
    PartitionIndex,
    ResetOffset,
    ShortText,
    TopicName,
)
from exactlog.http.operations import groups
from exactlog.http.operations.group_list import list_groups
from exactlog.http.operations.listing import name_matches
from exactlog.http.problems import invalid
from exactlog.http.times import parse_typed_time
from exactlog.type_preparation import prepared

_COUNTING_S_MAX: Final = 3.0
_COUNTED_ORDERS: Final[Mapping[str, Callable[[GroupDetail], int]]] = {
    "members": lambda group: len(group.members),
    "unread": lambda group: group.unread or 0,
}


class LoadRow(msgspec.Struct, frozen=True):
    """The row that stands for the records of all files that were loaded into a topic. `search` lists them."""

    loaded_topic: str
    group_count: int
    search: str


class _GroupsQuery(ListQuery, frozen=True):
    deleted: bool = False


class _GroupQuery(IdQuery, frozen=True):
    page: Limit = 1
    reset: bool = False
    resent: Count | None = None
    not_resent: Count = 0


class _ResetChoice(Input, frozen=True, kw_only=True):
    """The reset's fields. Without `to` there is no preview, and without `topic` it covers all of the group's topics."""

    topic: TopicName | None = None
    partition: PartitionIndex | None = None
    to: Literal["start", "end", "offset", "time"] | None = None
    offset: Count | None = None
    time: ShortText = ""

    def chosen(self) -> dict[str, object]:
        """Return the fields, without an offset or a time that is left over from another choice."""
        unused = {"offset", "time"} - {self.to}
        return {name: getattr(self, name) for name in _ResetChoice.__struct_fields__ if name not in unused}


class _ResetQuery(_ResetChoice, frozen=True):
    id: Name
    changed: Literal["form", "offsets"] | None = None


class _ResetForm(_ResetChoice, frozen=True):
    """Only the confirmation sends `offsets`, the preview as JSON. It is applied even if the log has grown.

    `moves` has the old and the new offsets that the preview showed.
    """

    offsets: str | None = None
    moves: str | None = None


async def _groups(exchange: Exchange) -> Response:
    caller, query = exchange.caller, exchange.query(_GroupsQuery, is_form=True)
    page = await page_of_groups(caller, await list_groups(caller), query)
    return render(exchange, "groups", query=query, page=page, blockers=await blockers_of(caller, page.items))


async def page_of_groups(
    caller: Caller, listed: Sequence[Group], query: ListQuery, topic: str | None = None
) -> ListPage[GroupDetail | LoadRow]:
    """Search, sort and describe groups. Those of other pages are described only if the order needs their counts."""

    async def describe(some: Sequence[Group]) -> list[GroupDetail]:
        return await with_uncommitted(
            caller,
            await groups.describe_groups(caller, [each.group for each in some], topic=topic, wait_s=OPENING_WAIT_S),
        )

    found, loads = await _search(listed, query.search)
    if query.sort.removeprefix("-") in _COUNTED_ORDERS:
        return paginate([*sort_rows(await describe(found), query.sort, _COUNTED_ORDERS), *loads], query.page)
    late = await _late_groups(caller, found, topic) if query.sort.removeprefix("-") == "state" else set()
    found = sort_rows(
        found,
        query.sort,
        {"name": attrgetter("group"), "state": lambda each: (each.group not in late, each.state or "")},
    )
    page = paginate([*found, *loads], query.page)
    described = await describe([each for each in page.items if isinstance(each, Group)])
    rows: list[GroupDetail | LoadRow] = [*described, *(each for each in page.items if isinstance(each, LoadRow))]
    return ListPage(rows, page.number, page.last, page.total)


async def _late_groups(caller: Caller, listed: Sequence[Group], topic: str | None) -> set[str]:
    """Return the late groups. Only a group with a delay report can be late, so the others are not described."""
    reported = [
        each.group
        async for each in in_turns(listed, CHEAP_ENTRIES_PER_TURN)
        if delay_report(caller.services, each.group, caller.may_describe).topics
    ]
    described = await groups.describe_groups(caller, reported, topic=topic, wait_s=OPENING_WAIT_S)
    return {each.group for each in described if each.is_late is True}


async def _search(listed: Sequence[Group], search: str) -> tuple[list[Group], list[LoadRow]]:
    """Return the matching groups, with the records of loads folded into rows unless the search is for those."""
    is_folded = not search.startswith(LOAD_PREFIX)
    found = []
    counts: Counter[str] = Counter()
    async for group in in_turns(listed, CHEAP_ENTRIES_PER_TURN):
        if not name_matches(group.group, search):
            continue
        if is_folded and (topic := loaded_topic(group.group)):
            counts[topic] += 1
        else:
            found.append(group)
    return found, [LoadRow(topic, count, f"{LOAD_PREFIX}{topic}-") for topic, count in sorted(counts.items())]


async def _group(exchange: Exchange) -> Response:
    caller, query = exchange.caller, exchange.query(_GroupQuery)
    group = await groups.describe_group(caller, query.id, wait_s=OPENING_WAIT_S)
    (group,) = await with_uncommitted(caller, [group])
    series = exchange.server.trends.lag.get(query.id)
    has_chart = series is None or all(map(caller.may_describe, series.topics))
    is_processor = _is_processor(group)
    letters, _ = await find_waiting_letters(exchange, lambda each: each == query.id, has_processor=is_processor)
    return render(
        exchange,
        "group",
        group=group,
        blockers=(await blockers_of(caller, [group])).get(query.id, []),
        query=query,
        page=paginate(group.offsets, query.page),
        lag=charts.trend(series) if has_chart and not is_sink_record(query.id) else None,
        purpose_note=purpose_note(query.id),
        is_lag_report=is_lag_report(query.id),
        is_processor=is_processor,
        letters=letters.get(query.id, []),
        queue=await queue_view(exchange, group),
        may_reset=caller.allows(Operation.READ, ResourceType.GROUP, query.id),
        may_delete=caller.allows(Operation.DELETE, ResourceType.GROUP, query.id),
    )


async def _preview_reset(exchange: Exchange) -> Response:
    caller, query = exchange.caller, exchange.query(_ResetQuery, is_form=True)
    group = await groups.describe_group(caller, query.id, wait_s=0)
    preview = []
    if query.to is not None and not group.members:
        preview = (
            await groups.reset_group(
                caller, query.id, _wanted(query, group, exchange.caller.services.clock.now_ms()), is_applied=False
            )
        ).offsets
    offsets = [
        {"topic": each.topic, "partition": each.partition, "offset": each.new_offset, "log_id": each.log_id}
        for each in preview
    ]
    encoded, moves = msgspec.json.encode(offsets).decode(), _moves(preview)
    return render(
        exchange,
        "group_reset",
        group=group,
        query=query,
        preview=preview,
        offsets=encoded,
        moves=moves,
        is_processor=_is_processor(group),
        rewound={each.topic for each in preview if each.new_offset < (each.committed_offset or 0)},
        skipped=_skipped_topics(group, preview),
    )


def _skipped_topics(group: GroupDetail, resets: Sequence[ResetOffset]) -> dict[str, bool]:
    """Return the topics in which a reset skips offsets, and for each whether it leaves nothing unread."""
    at_end = {(each.topic, each.partition) for each in resets if each.new_offset >= each.end_offset}
    unread = {each.topic for each in group.offsets if each.unread != 0 and (each.topic, each.partition) not in at_end}
    return {each.topic: each.topic not in unread for each in resets if each.new_offset > (each.committed_offset or 0)}


def _moves(resets: Sequence[ResetOffset]) -> str:
    return ",".join(f"{each.committed_offset}:{each.new_offset}" for each in resets)


def _wanted(query: _ResetQuery, group: GroupDetail, now_ms: int) -> list[NewOffset]:
    if (query.to == "offset" and query.offset is None) or (query.to == "time" and not query.time):
        raise invalid(f"the new {query.to} is missing", "Enter it, or choose another position.")
    names = [query.topic] if query.topic else sorted({each.topic for each in group.offsets})
    if not names:
        raise invalid(f"group {group.group} has no offsets yet", "Enter a topic.")
    time = parse_typed_time(query.time, now_ms=now_ms) if query.to == "time" else None
    offset: int | Literal["start", "end"] | None = query.offset if query.to == "offset" else None
    if query.to in ("start", "end"):
        offset = query.to
    return [NewOffset(topic=name, partition=query.partition, offset=offset, time=time) for name in names]


async def _reset(exchange: Exchange) -> Response:
    """Apply the preview, whose fields are in the address. If those or the offsets have changed, preview again."""
    query, form = exchange.query(_ResetQuery, is_form=True), exchange.form(_ResetForm)
    if form.offsets is None or form.chosen() != query.chosen():
        changed = None if form.offsets is None else "form"
        return redirect(exchange, "/group/reset", id=query.id, changed=changed, **form.chosen())
    try:
        offsets = msgspec.json.decode(form.offsets, type=prepared(list[NewOffset]))
    except msgspec.DecodeError as error:
        raise invalid(f"invalid offsets: {error}") from error
    if form.moves is not None:
        current = await groups.reset_group(exchange.caller, query.id, offsets, is_applied=False)
        if _moves(current.offsets) != form.moves:
            return redirect(exchange, "/group/reset", id=query.id, changed="offsets", **form.chosen())
    await groups.reset_group(exchange.caller, query.id, offsets, is_applied=True)
    return redirect(exchange, "/group", id=query.id, reset="true")


async def _confirm_deletion(exchange: Exchange) -> Response:
    group = await groups.describe_group(exchange.caller, exchange.query(IdQuery).id, wait_s=0)
    search = LetterSearch(await exchange.caller.client(), limit_s=_COUNTING_S_MAX)
    letters, errors = {}, list[str]()
    if is_processor := _is_processor(group):
        names, errors = await exchange.unless_disconnected(find_letter_topics(exchange, group.group))
        letters = {name: len(await search.letters_in(name, group_id=group.group)) for name in names}
    return render(
        exchange,
        "group_deletion",
        group=group,
        purpose_note=purpose_note(group.group),
        is_processor=is_processor,
        letters=letters,
        are_letters_counted=not errors and not search.unknown,
        share_start=await _share_start(exchange.caller, group),
    )


def _is_processor(group: GroupDetail) -> bool:
    return bool(group.waiting) or is_processor_group(each.metadata for each in group.offsets)


async def _share_start(caller: Caller, group: GroupDetail) -> str | None:
    """Return where a share group would start again, or None if the user may not see that."""
    if group.protocol_type != "share" or not caller.allows(Operation.DESCRIBE_CONFIGS, ResourceType.GROUP, group.group):
        return None
    return (await (await caller.client()).describe_group_configs(group.group))["share.auto.offset.reset"]


async def _delete(exchange: Exchange) -> Response:
    await groups.delete_group(exchange.caller, exchange.query(IdQuery).id)
    return redirect(exchange, "/groups", deleted="true")


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (
    ("GET", "/groups", _groups),
    ("GET", "/group", _group),
    ("GET", "/group/reset", with_query_form(_preview_reset, kept={"id"})),
    ("POST", "/group/reset", _reset),
    ("GET", "/group/delete", _confirm_deletion),
    ("POST", "/group/delete", _delete),
)
