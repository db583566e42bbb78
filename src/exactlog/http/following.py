"""Reads that wait for new records: long polls and server-sent events."""

import asyncio
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from exactlog.core.log.positions import ReadPosition
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.errors import ExactlogError, VersionUnknownError
from exactlog.http.caller import Caller
from exactlog.http.event_ids import history_of, print_event_id, resume_offset
from exactlog.http.exchange import Exchange
from exactlog.http.models import Isolation
from exactlog.http.operations.reads import Page, check_online, publish, read_page, readable_end
from exactlog.http.operations.record_decoding import decode_records
from exactlog.http.problems import as_problem
from exactlog.http.record_json import json_record
from exactlog.storage.partition.partition_log import PartitionLog

_HEARTBEAT_S: Final = 15  # keeps proxies from closing a quiet stream
_VERSION_POLL_S: Final = 0.25  # a version without records, such as a configuration change, wakes no reader
_EVENTS_PER_WRITE_MAX: Final = 500
_BYTES_PER_WRITE_MAX: Final = 64 * 1024  # a write ends after the batch that reaches this
_STREAM_HEADERS: Final = [(b"content-type", b"text/event-stream; charset=utf-8"), (b"x-accel-buffering", b"no")]


async def wait_for_version(exchange: Exchange, log: PartitionLog, version: int, *, deadline: float) -> None:
    """Wait until a version is published. Raise `VersionUnknownError` if the loop time reaches `deadline` first."""
    waits, now = exchange.server.waits, asyncio.get_running_loop().time
    await publish(log)
    while log.table.version < version:
        check_online(log)
        if now() >= deadline or waits.is_stopping:
            raise VersionUnknownError(str(log.topic_partition), newest=log.table.version)
        await waits.changed(log, min(deadline - now(), _VERSION_POLL_S))
        _check_may_read(exchange, log)
        await publish(log)


async def poll(
    exchange: Exchange, log: PartitionLog, start: int, *, isolation: Isolation, limit: int, deadline: float
) -> Page:
    """Read from `start`, waiting until there is a visible record or the loop time reaches `deadline`."""
    waits, now = exchange.server.waits, asyncio.get_running_loop().time
    while True:
        await publish(log)
        page = await read_page(log, start, isolation=isolation, limit=limit, hold=exchange.caller.hold)
        _check_may_read(exchange, log)
        if page.found or now() >= deadline or waits.is_stopping:
            return page
        start = page.next_offset
        if readable_end(log, isolation) <= start:
            await waits.changed(log, deadline - now())


async def stream(exchange: Exchange, log: PartitionLog, start: ReadPosition, isolation: Isolation) -> None:
    """Send one event per record, with an id that resumes after it, until the server stops or the read fails.

    The stream has no queue. It reads the next page only when the socket has accepted the previous ones, so a slow
    client falls behind in the log instead of using memory.
    """
    waits, send = exchange.server.waits, exchange.send
    read = partial(
        read_page,
        log,
        isolation=isolation,
        limit=_EVENTS_PER_WRITE_MAX,
        hold=exchange.caller.hold,
        bytes_max=_BYTES_PER_WRITE_MAX,
    )
    page = await read(resume_offset(log, start))  # can still fail with a status
    await send({"type": "http.response.start", "status": 200, "headers": _STREAM_HEADERS})
    events = _Events(exchange.caller, log, start)
    # An id without data sets the position to resume from, even if the client reconnects before the first record.
    content, last = b"id: %b\n\n" % print_event_id(start).encode() + await events.encode(page), b""
    try:
        while not waits.is_stopping and exchange.scope["method"] != "HEAD":
            page.found.clear()  # the budget counts only the content from here on, and only until it is sent
            await send({"type": "http.response.body", "body": content or b":\n\n", "more_body": True})
            del content
            if readable_end(log, isolation) <= page.next_offset and log.failure is None:
                await waits.changed(log, _HEARTBEAT_S)
            else:
                await waits.take_turn()
            offset = page.next_offset
            if offset < max(log.log_start_offset, log.table.removed_tombstones_end):
                offset = resume_offset(log, replace(start, offset=offset, epoch=None))
            page = await read(offset)
            _check_may_read(exchange, log)
            content = await events.encode(page)
    except (ExactlogError, OSError) as error:
        last = b"event: error\ndata: %b\n\n" % msgspec.json.encode(as_problem(error).problem)
    await send({"type": "http.response.body", "body": last})


def _check_may_read(exchange: Exchange, log: PartitionLog) -> None:
    """Repeat the check of the request's start, because its user or ACL may have been deleted during a wait."""
    exchange.caller.require(Operation.READ, ResourceType.TOPIC, log.topic_partition.topic)


class _Events:
    """Encodes the pages of one stream."""

    def __init__(self, caller: Caller, log: PartitionLog, start: ReadPosition) -> None:
        self._caller = caller
        self._log = log
        self._position = start

    async def encode(self, page: Page) -> bytes:
        history, events = history_of(self._log), []
        for each, parts in zip(page.found, await decode_records(self._caller, page.found), strict=True):
            # A restore that loses the marker of a transaction aborts it, so the id also covers that marker.
            stable_end = page.end_offset if each.batch.is_transactional else self._position.stable_end
            self._position = history.advance(self._position, each.record.offset + 1, stable_end=stable_end)
            data = msgspec.json.encode(json_record(self._log.topic_partition, each.record, each.batch, decoded=parts))
            events.append(b"id: %b\ndata: %b\n\n" % (print_event_id(self._position).encode(), data))
        return b"".join(events)
