"""The page that follows a record's key through all topics that the user may read.

The topics take turns within the time of one search, so that a large one cannot hide the matches in the others.
"""

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from time import monotonic
from typing import Final

import msgspec
from msgspec import Struct
from starlette.responses import Response

from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.errors import ExactlogError, NotFoundError, OffsetOutOfRangeError
from exactlog.core.record.record_format import Record
from exactlog.http import limits
from exactlog.http.console import formats
from exactlog.http.console.dead_letters import letter_states
from exactlog.http.console.record_pages import PAGE_BYTES_MAX, RecordQuery, find_record, owners_of
from exactlog.http.console.rendering import ROWS, render, topic_name
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.models import TopicName
from exactlog.http.operations.browsing import browse
from exactlog.http.operations.letter_index import dead_letter_in
from exactlog.http.operations.log_scan import DATA_STATES, Found
from exactlog.http.operations.reads import read_record
from exactlog.http.operations.record_decoding import DecodedParts, RecordDecoder
from exactlog.http.operations.selection import Cursor, RecordFilter, Selection, parse_cursor, print_cursor
from exactlog.http.operations.topics import list_topics
from exactlog.type_preparation import prepared

ROWS_MAX = 500
_TURN_S: Final = 0.1
_KEY_TEXT_BYTES_MAX: Final = 1_000  # A cursor holds the text, and must fit into an address.
_ALL: Final = Selection(isolation="read_uncommitted")


class _KeyQuery(RecordQuery, frozen=True):
    """`first` skips the topics before it. `only` continues one topic at `cursor`."""

    first: TopicName | None = None
    only: TopicName | None = None
    cursor: str = ""


class _TopicSearch(Struct):
    """The state of one topic. `remaining` counts the offsets that are left, and is None before its first turn."""

    topic: Topic
    cursor: Cursor | None = None
    found: list[tuple[int, Found]] = []
    remaining: int | None = None
    error: str = ""


class _KeySearch:
    """Finds a key by its text if it has one, so that it matches across schemas, and otherwise by its bytes."""

    def __init__(self, exchange: Exchange, decoder: RecordDecoder, key: bytes, text: str | None) -> None:
        self._caller, self._pacer, self._decoder = exchange.caller, exchange.server.pacer, decoder
        self._selection = msgspec.structs.replace(_ALL, key=text)
        self._key = key
        self._filter = RecordFilter(self._selection, key)

    async def run(self, searches: Sequence[_TopicSearch]) -> None:
        waiting, deadline = deque(searches), monotonic() + limits.SEARCH_S_MAX
        row_count = size = 0
        while waiting:
            search = waiting.popleft()
            try:
                found = await self._take_turn(search, bytes_max=PAGE_BYTES_MAX - size)
            except (ExactlogError, OSError) as error:  # The other topics must still be searched.
                search.error, found = str(error), []
            search.found += found
            row_count += len(found)
            size += sum(limits.size_of(each.record) for _, each in found)
            if search.remaining and not search.error and len(search.found) < ROWS:
                waiting.append(search)
            if monotonic() >= deadline or row_count >= ROWS_MAX or size >= PAGE_BYTES_MAX:
                return

    async def _take_turn(self, search: _TopicSearch, *, bytes_max: int) -> list[tuple[int, Found]]:
        # A share group's letter has no key unless it is a copy, so all records of such a topic are candidates.
        has_pointers = search.topic.config.errors_deadletterqueue_group_enable
        page = await browse(
            self._caller,
            self._pacer,
            search.topic.name,
            search.cursor or (_ALL if has_pointers else self._selection),
            limit=ROWS - len(search.found),
            states=DATA_STATES,
            bytes_max=bytes_max,
            stored_key=None if has_pointers else self._key,
            search_s=_TURN_S,
        )
        found = [each for each in page.found if not has_pointers or await self._has_key(search.topic, each[1])]
        search.cursor, search.remaining = page.cursor, page.remaining
        return found

    async def _has_key(self, topic: Topic, found: Found) -> bool:
        await self._pacer.pause()
        record: Record = found.record
        if (letter := dead_letter_in(topic, found)) is not None and letter.copy is None:
            source = self._caller.services.topics.by_name(letter.source.topic)
            is_current = source is not None and letter.may_be_from(source.topic_id)
            if not is_current or not self._caller.allows(Operation.READ, ResourceType.TOPIC, letter.source.topic):
                return False
            with suppress(NotFoundError, OffsetOutOfRangeError):  # The key was deleted with the job.
                record = read_record(await self._caller.log(*letter.source, Operation.READ), letter.offset).record
        return await self._filter.matches_decoded(record, self._decoder)


def _text_of(key: bytes, decoded: DecodedParts) -> str | None:
    """Return the key as a user would type it into a search."""
    shown = formats.readable(key, decoded.key) or b""
    with suppress(UnicodeDecodeError):
        if 0 < len(shown) <= _KEY_TEXT_BYTES_MAX:
            is_string = shown != key and shown.startswith(b'"')
            return msgspec.json.decode(shown, type=prepared(str)) if is_string else shown.decode()
    return None


async def _follow_key(exchange: Exchange) -> Response:
    caller, name, query = exchange.caller, topic_name(exchange), exchange.query(_KeyQuery)
    origin = await find_record(caller, name, query)
    if (key := origin.record.key) is None:
        raise NotFoundError(f"the record at offset {query.offset} has no key")
    decoder = RecordDecoder(caller)
    (decoded,) = await decoder.decode_page([origin])
    listed = list_topics(caller) if query.only is None else [caller.topic(query.only, Operation.READ)]
    readable = [each for each in listed if caller.allows(Operation.READ, ResourceType.TOPIC, each.name)]
    cursor = parse_cursor(query.cursor) if query.cursor else None
    searches = [_TopicSearch(each, cursor) for each in readable if each.name >= (query.first or "")]
    await exchange.unless_disconnected(_KeySearch(exchange, decoder, key, _text_of(key, decoded)).run(searches))
    rows = [(search.topic, partition, each) for search in searches for partition, each in search.found]
    rows.sort(key=lambda row: (row[2].record.timestamp_ms, row[0].name, row[1], row[2].record.offset))
    records = [each for _, _, each in rows]
    return render(
        exchange,
        "key",
        topic=caller.topic(name, Operation.READ),
        query=query,
        key=formats.readable(key, decoded.key),
        rows=list(zip(rows, await decoder.decode_page(records), strict=True)),
        owners=await owners_of(caller, records),
        letter_states={each.topic.name: await letter_states(caller, each.topic, each.found) for each in searches},
        finished_count=sum(each.remaining == 0 for each in searches),
        unfinished=[
            (each, print_cursor(each.cursor)) for each in searches if each.cursor and each.remaining and not each.error
        ],
        failed=[each for each in searches if each.error],
        unreached=[each.topic.name for each in searches if each.remaining is None and not each.error],
        denied_count=len(listed) - len(readable),
    )


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (("GET", "/topics/{topic}/key", _follow_key),)
