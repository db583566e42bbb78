"""The pages that show and search records."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, Literal

from msgspec.structs import asdict
from starlette.responses import Response

from exactlog.broker.topics.topic_registry import Topic
from exactlog.client.redrive_plan import redrive_command
from exactlog.client.transactions import ONGOING
from exactlog.core.group.share.dead_letter_format import DeadLetter
from exactlog.core.model.authorization import Operation
from exactlog.core.model.errors import ExactlogError, NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import reason_name_is_invalid
from exactlog.core.topic_kinds import TopicKind, kind_among, kind_of
from exactlog.http.caller import Caller
from exactlog.http.console import formats
from exactlog.http.console.dead_letters import letter_states
from exactlog.http.console.forms import with_query_form
from exactlog.http.console.produce_pages import may_write, returned_form, subjects_of
from exactlog.http.console.rendering import ROWS, render, topic_name
from exactlog.http.console.retry_records import retry_view
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.limits import MIB
from exactlog.http.models import Count, Input, Order, PartitionIndex, ShortText
from exactlog.http.operations import browsing, reads, topics, versions
from exactlog.http.operations.letter_index import dead_letter_in
from exactlog.http.operations.log_scan import ALL_STATES, DATA_STATES, Found
from exactlog.http.operations.record_decoding import DecodedParts, RecordDecoder
from exactlog.http.operations.selection import Selection, parse_cursor, print_cursor
from exactlog.http.problems import invalid
from exactlog.http.times import parse_typed_time

PAGE_BYTES_MAX: Final = 16 * MIB  # of the records that are read; a page shows only the start of each
_HEADERS_SHOWN_MAX: Final = 1_000


class _BrowserQuery(Input, frozen=True, rename={"start": "from"}):
    partition: PartitionIndex | None = None
    start: Count | None = None
    order: Order | None = None
    since: ShortText = ""
    until: ShortText = ""
    key: ShortText = ""
    contains: ShortText = ""
    header: ShortText = ""
    cursor: str = ""
    back: bool = False
    version: Count | None = None
    live: bool = False
    markers: bool = False
    written: Count | None = None
    written_to: PartitionIndex = 0

    @property
    def is_search(self) -> bool:
        return any((self.since, self.until, self.key, self.contains, self.header))


class RecordQuery(Input, frozen=True):
    partition: PartitionIndex
    offset: Count
    version: Count | None = None


class _DownloadQuery(RecordQuery, frozen=True):
    part: Literal["key", "value"] = "value"


async def _records(exchange: Exchange) -> Response:
    if exchange.scope["method"] == "POST":
        return await returned_form(exchange)
    caller, name, query = exchange.caller, topic_name(exchange), exchange.query(_BrowserQuery, is_form=True)
    if query.version is not None:
        return await _records_as_of(exchange, name, query, query.version)
    selection = _selection_of(query, exchange.caller.services.clock.now_ms())
    cursor = parse_cursor(query.cursor) if query.cursor else None
    turned = cursor.turned() if cursor is not None and query.back else None
    reading = browsing.browse(
        caller,
        exchange.server.pacer,
        name,
        turned or cursor or selection,
        limit=ROWS,
        offset=query.start,
        states=ALL_STATES if query.markers and not query.is_search else DATA_STATES,
        bytes_max=PAGE_BYTES_MAX,
    )
    page = await exchange.unless_disconnected(reading)
    if turned is None:
        previous, following = cursor, page.cursor if page.remaining else None
    else:
        previous, following = page.cursor.turned() if page.remaining else None, cursor
        page.found.reverse()
    topic = caller.topic(name, Operation.READ)
    log = None
    if query.partition is not None or topic.partition_count == 1:
        log = await caller.log(name, query.partition or 0, Operation.READ)
        await reads.publish(log)
    kept = ("partition", "start", "order", "since", "until", "key", "contains", "header")
    filters = {field: value for field, value in asdict(query).items() if field in kept}
    filters["markers"] = "true" if query.markers else None
    decoder = RecordDecoder(caller)
    decoded = await _decoded(decoder, page.found)
    subjects: dict[str, str] = {}
    with suppress(ExactlogError):  # the records say why they are not decoded, and a write reports it too
        subjects = await subjects_of(caller, name)
    in_use = (decoder.version_of(each.value, f"{name}-value") for each in decoded.values())
    kind = kind_among(name, (each.record for _, each in page.found))
    kind = kind or exchange.server.library_topics.kind_of(caller, topic)
    return render(
        exchange,
        "records",
        topic=topic,
        query=query,
        filters=filters,
        subjects=subjects,
        subjects_in_use=[each.subject for each in in_use if each is not None and not each.deleted],
        order=selection.order,
        page=page,
        previous_cursor=previous and print_cursor(previous),
        next_cursor=following and print_cursor(following),
        log=log,
        kind=kind,
        has_deleted=not page.found and _has_deleted_records(caller, topic, query.partition),
        decoded=decoded,
        owners=await owners_of(caller, (each for _, each in page.found)),
        letter_states=await letter_states(caller, topic, page.found),
        may_write=kind is None and may_write(caller, topic),
    )


def _has_deleted_records(caller: Caller, topic: Topic, partition: int | None) -> bool:
    logs = (caller.open_log(key) for key in topics.partitions_of(topic) if partition in (None, key.partition))
    return any(log is not None and log.table.deleted_records_end > 0 for log in logs)


def _selection_of(query: _BrowserQuery, now_ms: int) -> Selection:
    """Convert the search form. A read that starts at an offset or a time goes forwards, unless it has an order."""
    return Selection(
        order=query.order or ("newest" if query.start is None and not query.since else "oldest"),
        isolation="read_uncommitted",
        partition=query.partition,
        since=parse_typed_time(query.since, now_ms=now_ms) if query.since else None,
        until=parse_typed_time(query.until, now_ms=now_ms) if query.until else None,
        key=query.key or None,
        contains=query.contains or None,
        header=query.header or None,
    )


async def _records_as_of(exchange: Exchange, name: str, query: _BrowserQuery, version: int) -> Response:
    if query.is_search:
        raise invalid("a version cannot be searched", "Remove the version or the search from the address.")
    caller, partition = exchange.caller, query.partition or 0
    found, has_older = await versions.read_newest_as_of(
        caller,
        await caller.log(name, partition, Operation.READ),
        version=version,
        below=None if query.start is None else query.start + 1,
        limit=ROWS,
        bytes_max=PAGE_BYTES_MAX,
    )
    return render(
        exchange,
        "records_as_of",
        topic=caller.topic(name, Operation.READ),
        query=query,
        partition=partition,
        found=[(partition, each) for each in found],
        decoded=await _decoded(RecordDecoder(caller), [(partition, each) for each in found]),
        kind=kind_among(name, (each.record for each in found)),
        older=found[-1].record.offset - 1 if has_older else None,
    )


async def _decoded(decoder: RecordDecoder, found: Sequence[tuple[int, Found]]) -> dict[tuple[int, int], DecodedParts]:
    """Return the decoded keys and values of a page, by partition and offset."""
    decoded = await decoder.decode_page([each for _, each in found])
    return {(partition, each.record.offset): parts for (partition, each), parts in zip(found, decoded, strict=True)}


async def owners_of(caller: Caller, found: Iterable[Found]) -> dict[int, str]:
    """Return the transactional ids of the open transactions on a page, by producer id."""
    if not any(each.state == "open" for each in found):
        return {}
    listings = await (await caller.client()).list_transactions(states=[ONGOING])
    return {listing.producer_id: listing.transactional_id for listing in listings}


async def find_record(caller: Caller, name: str, query: RecordQuery) -> Found:
    log = await caller.log(name, query.partition, Operation.READ)
    if query.version is None:
        return reads.read_record(log, query.offset)
    page = await versions.read_as_of(
        caller, log, str(query.offset), isolation="read_committed", limit=1, version=query.version
    )
    if not page.found or page.found[0].record.offset != query.offset:
        raise NotFoundError(f"version {query.version} of {log.topic_partition} has no record at offset {query.offset}")
    return page.found[0]


def _source_kind(letter: DeadLetter | None) -> TopicKind | None:
    return None if letter is None or letter.copy is None else kind_of(letter.source.topic, letter.copy)


def _may_resend(caller: Caller, topic: Topic, found: Found) -> bool:
    letter = dead_letter_in(topic, found)
    if kind_of(topic.name, found.record) or _source_kind(letter) or (letter is not None and found.state != "committed"):
        return False
    target = topic if letter is None else caller.services.topics.by_name(letter.source.topic)
    return target is not None and may_write(caller, target) and not found.batch.is_control


async def _record(exchange: Exchange) -> Response:
    caller, name, query = exchange.caller, topic_name(exchange), exchange.query(RecordQuery)
    found = await find_record(caller, name, query)
    record, headers = found.record, found.record.headers[:_HEADERS_SHOWN_MAX]
    decoder = RecordDecoder(caller)
    (decoded,) = await decoder.decode_page([found])

    def format_all() -> tuple[formats.Whole | None, formats.Whole | None, list[tuple[str, formats.Whole | None]]]:
        key, value = formats.readable(record.key, decoded.key), formats.readable(record.value, decoded.value)
        return formats.whole(key), formats.whole(value), [(n, formats.whole(v)) for n, v in headers]

    key, value, shown_headers = await asyncio.to_thread(format_all)
    topic = caller.topic(name, Operation.READ)
    letter = dead_letter_in(topic, found)
    states = await letter_states(caller, topic, [(query.partition, found)])
    return render(
        exchange,
        "record",
        letter=letter,
        retry=await retry_view(caller, TopicPartition(name, query.partition), found),
        letter_state=states.get((query.partition, query.offset)),
        kind=kind_of(name, record),
        source_kind=_source_kind(letter),
        is_source_linked=letter is not None and reason_name_is_invalid(letter.source.topic) is None,
        redrive_command=None if letter is None else redrive_command(letter.group_id, name),
        topic=topic,
        may_write=may_write(caller, topic) and not found.batch.is_control,
        may_resend=_may_resend(caller, topic, found),
        query=query,
        found=found,
        decoded=decoded,
        schemas={part: decoder.version_of(each, f"{name}-{part}") for part, each in decoded._asdict().items()},
        key=key,
        value=value,
        headers=shown_headers,
        owners=await owners_of(caller, [found]),
    )


async def _download(exchange: Exchange) -> Response:
    name, query = topic_name(exchange), exchange.query(_DownloadQuery)
    record = (await find_record(exchange.caller, name, query)).record
    content = record.key if query.part == "key" else record.value
    if content is None:
        raise NotFoundError(f"the {query.part} of the record at offset {query.offset} is null")
    disposition = f'attachment; filename="{name}-{query.partition}-{query.offset}-{query.part}.bin"'
    return Response(content, headers={"content-disposition": disposition}, media_type="application/octet-stream")


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (
    ("GET", "/topics/{topic}", with_query_form(_records)),
    ("GET", "/topics/{topic}/record", _record),
    ("GET", "/topics/{topic}/download", _download),
)
