"""The operations below /api/v1. `ENDPOINTS` drives both the routing and the OpenAPI document."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from functools import cache
from typing import Annotated, Any, Final

from msgspec import UNSET, Meta, Struct, defstruct
from msgspec.structs import asdict, replace
from starlette.responses import Response

from exactlog.core.model.authorization import Operation
from exactlog.core.model.ids import TopicPartition
from exactlog.core.text.quantities import relative_time_in_ms
from exactlog.http import event_ids, following, models
from exactlog.http.exchange import Exchange, convert, json_response
from exactlog.http.limits import FOLLOWER_LAG_WAIT_S, WAIT_S_MAX
from exactlog.http.log_ids import log_id_of
from exactlog.http.operations import (
    appends,
    browsing,
    cluster,
    group_list,
    groups,
    reads,
    topics,
    transactions,
    versions,
)
from exactlog.http.operations.listing import page_of
from exactlog.http.operations.record_decoding import decode_records
from exactlog.http.operations.record_encoding import new_records
from exactlog.http.operations.selection import Cursor, Selection, parse_cursor, print_cursor
from exactlog.http.operations.transaction_runner import TopicRecord
from exactlog.http.problems import invalid
from exactlog.http.record_json import json_record
from exactlog.http.times import parse_time
from exactlog.storage.partition.partition_log import PartitionLog

PREFIX: Final = "/api/v1"
EVENT_STREAM: Final = "text/event-stream"

PATH_PARAMETERS: Final[Mapping[str, Any]] = {
    "topic": models.TopicName,
    "partition": models.PartitionIndex,
    "version": models.Count,
    "id": models.Name,
    "group": models.Name,
}
HEADER_PARAMETERS: Final[Mapping[str, Any]] = {
    "Idempotency-Key": Annotated[models.IdempotencyKey, Meta(description="Makes a retry safe.")],
    "If-Match": Annotated[
        str, Meta(pattern=r'^(\*|v?[0-9]{1,18}|"v?[0-9]{1,18}")$', description='The expected version, as in "v17".')
    ],
    "Last-Event-ID": Annotated[
        str,
        Meta(pattern=event_ids.EVENT_ID_PATTERN, description="Resume after this event or offset; overrides `from`."),
    ],
}

_PARTITION: Final = "/topics/{topic}/partitions/{partition}"


class Endpoint(Struct, frozen=True, kw_only=True):
    """One operation.

    Its function receives the exchange, and as keywords the path parameters, the declared headers, `query` and `body`.
    It returns a value of the type `result`. The function's docstring is the operation's summary.
    """

    method: str
    path: str
    function: Callable[..., Awaitable[Any]]
    result: type | str | None
    status: int = 200
    query: type = models.NoQuery
    body: type | None = None
    headers: tuple[str, ...] = ()

    async def __call__(self, exchange: Exchange) -> Response | None:
        """Validate the request, run the function, and encode its result."""
        given = dict(exchange.path)
        for name in self.headers:
            if (text := exchange.header(name.lower().encode())) is not None:
                given[name] = text
        if self.method != "GET" and "If-Match" not in self.headers and b"if-match" in exchange.headers:
            raise invalid("If-Match is not supported here", "Only a batch for one partition can have a condition.")
        arguments = asdict(convert(given, _parameters_type(self.path, self.headers), "parameter"))
        query: object = exchange.query(self.query)
        if self.query is not models.NoQuery:
            arguments["query"] = query
        if self.body is not None:
            arguments["body"] = await exchange.json(self.body)
        result = await self.function(exchange, **arguments)
        if self.result == EVENT_STREAM:
            return None
        if result is None:
            return Response(status_code=self.status)
        return json_response(result, self.status, _result_headers(result))


ENDPOINTS: Final[list[Endpoint]] = []
"""In the order in which paths are matched."""


def _endpoint[Function: Callable[..., Awaitable[Any]]](
    method: str,
    path: str,
    result: type | str | None,
    **options: Any,  # noqa: ANN401
) -> Callable[[Function], Function]:
    def register(function: Function) -> Function:
        ENDPOINTS.append(Endpoint(method=method, path=PREFIX + path, function=function, result=result, **options))
        return function

    return register


@cache
def _parameters_type(path: str, headers: tuple[str, ...]) -> type[Struct]:
    """Combine the path and header parameters in a struct, because msgspec analyzes any other type at every call."""
    names = {name.lower().replace("-", "_"): name for name in headers}
    in_path = [(name, PATH_PARAMETERS[name]) for name in re.findall(r"{(\w+)", path)]
    in_headers = [(field, HEADER_PARAMETERS[name] | None, None) for field, name in names.items()]
    return defstruct("Parameters", [*in_path, *in_headers], rename=names)


def _result_headers(result: object) -> dict[str, str] | None:
    if isinstance(result, models.BatchResult | models.RecordPage):
        return {"etag": f'"v{result.version}"'}
    if isinstance(result, models.WriteResult) and result.replayed:
        return {"idempotency-replayed": "true"}
    return None


# --- writes ---


@_endpoint(
    "POST",
    f"{_PARTITION}/batch",
    models.BatchResult,
    status=201,
    body=models.BatchInput,
    headers=("If-Match", "Idempotency-Key"),
)
async def append_batch(
    exchange: Exchange,
    *,
    topic: str,
    partition: int,
    body: models.BatchInput,
    if_match: str | None,
    idempotency_key: str | None,
) -> models.BatchResult:
    """Append records to a partition atomically, optionally on an expected version and with an idempotency key."""
    matched = None if if_match is None or if_match == "*" else int(if_match.strip('"v'))
    if len({matched, body.expected_version} - {None}) > 1:
        raise invalid("If-Match and expected_version differ", "Send only one of them.")
    if len({idempotency_key, body.txn_id} - {None}) > 1:
        raise invalid("Idempotency-Key and txn_id differ", "Send only one of them.")
    return await appends.append_batch(
        exchange.caller,
        topic,
        partition,
        await new_records(exchange.caller, body.records, [topic] * len(body.records)),
        expected_version=body.expected_version if matched is None else matched,
        txn_id=idempotency_key or body.txn_id,
        conflict_status=409 if matched is None else 412,
    )


@_endpoint(
    "POST",
    "/topics/{topic}/records",
    models.WriteResult,
    status=201,
    body=models.RecordsInput,
    headers=("Idempotency-Key",),
)
async def append_records(
    exchange: Exchange, *, topic: str, body: models.RecordsInput, idempotency_key: str | None
) -> models.WriteResult:
    """Append records to the partitions that their keys select. With an Idempotency-Key, this is one transaction."""
    records = await new_records(exchange.caller, body.records, [topic] * len(body.records))
    if idempotency_key is None:
        return await appends.append_records(exchange.caller, topic, records)
    addressed = [TopicRecord(topic, None, record) for record in records]
    return await exchange.server.transactions.run(exchange.caller, addressed, (), idempotency_key)


@_endpoint(
    "POST",
    "/transactions:run",
    models.WriteResult,
    status=201,
    body=models.TransactionInput,
    headers=("Idempotency-Key",),
)
async def run_transaction(
    exchange: Exchange, *, body: models.TransactionInput, idempotency_key: str | None
) -> models.WriteResult:
    """Commit records and consumer offsets together. With an Idempotency-Key, this happens exactly once."""
    converted = await new_records(exchange.caller, body.records, [each.topic for each in body.records])
    records = [TopicRecord(each.topic, each.partition, new) for each, new in zip(body.records, converted, strict=True)]
    return await exchange.server.transactions.run(exchange.caller, records, body.offsets, idempotency_key)


# --- reads ---


@_endpoint("GET", "/topics/{topic}/records", models.TopicRecordPage, query=models.BrowseQuery)
async def browse_records(exchange: Exchange, *, topic: str, query: models.BrowseQuery) -> models.TopicRecordPage:
    """Read or search the records of all partitions, newest or oldest first."""
    start = _start_of(query, exchange.caller.services.clock.now_ms())
    reading = browsing.browse(exchange.caller, exchange.server.pacer, topic, start, limit=query.limit)
    page = await exchange.unless_disconnected(reading)
    decoded = await decode_records(exchange.caller, [each for _, each in page.found])
    records = [
        json_record(TopicPartition(topic, partition), each.record, each.batch, decoded=parts)
        for (partition, each), parts in zip(page.found, decoded, strict=True)
    ]
    cursor = print_cursor(page.cursor)
    tail_cursor = cursor if not page.remaining and page.cursor.selection.order == "oldest" else None
    return models.TopicRecordPage(
        records, cursor if page.remaining else None, tail_cursor, page.scanned, page.remaining
    )


def _start_of(query: models.BrowseQuery, now_ms: int) -> Selection | Cursor:
    given = {name: value for name in Selection.__struct_fields__ if (value := getattr(query, name)) is not UNSET}
    for name in sorted(given.keys() & {"since", "until"}):
        if query.cursor and relative_time_in_ms(given[name]) is not None:
            del given[name]  # The cursor has the time that this meant on the first page.
        else:
            given[name] = parse_time(name, given[name], now_ms=now_ms)
    if not query.cursor:
        return Selection(**given)
    cursor = parse_cursor(query.cursor)
    if replace(cursor.selection, **given) != cursor.selection:
        raise invalid("the cursor belongs to another order or other filters", "Start again without the cursor.")
    return cursor


@_endpoint("GET", f"{_PARTITION}/records", models.RecordPage, query=models.ReadQuery)
async def read_records(exchange: Exchange, *, topic: str, partition: int, query: models.ReadQuery) -> models.RecordPage:
    """Read records from an offset, now or as of a version or a time."""
    if query.version is not UNSET and query.as_of is not UNSET:
        raise invalid("version and as_of cannot be used together")
    wait_s = float(query.wait.rstrip("ms\n")) / (1000 if "m" in query.wait else 1)
    if wait_s > WAIT_S_MAX:
        raise invalid(f"wait is {wait_s:g} s, and the limit is {WAIT_S_MAX} s", "Write milliseconds as in 500ms.")
    log = await exchange.caller.log(topic, partition, Operation.READ)
    if wait_s:
        with exchange.server.waits.slot():
            page = await exchange.unless_disconnected(_read(exchange, log, query, wait_s))
    else:
        page = await _read(exchange, log, query, 0)
    log_id = log_id_of(log, max(page.next_offset, page.end_offset))
    records = [
        json_record(log.topic_partition, each.record, each.batch, each.delta_version, decoded=parts)
        for each, parts in zip(page.found, await decode_records(exchange.caller, page.found), strict=True)
    ]
    resume_offset = UNSET if page.resume_offset is None else page.resume_offset
    return models.RecordPage(records, log_id, page.next_offset, page.version, page.end_offset, resume_offset)


async def _read(exchange: Exchange, log: PartitionLog, query: models.ReadQuery, wait_s: float) -> reads.Page:
    deadline = asyncio.get_running_loop().time() + wait_s
    if query.min_version:
        lag_s = FOLLOWER_LAG_WAIT_S if exchange.caller.services.is_follower else 0
        await following.wait_for_version(exchange, log, query.min_version, deadline=deadline + max(0, lag_s - wait_s))
    if query.version is UNSET and query.as_of is UNSET:
        start = reads.resolve_start(log, query.start, query.isolation)
        return await following.poll(
            exchange, log, start, isolation=query.isolation, limit=query.limit, deadline=deadline
        )
    now_ms = exchange.caller.services.clock.now_ms()
    return await versions.read_as_of(
        exchange.caller,
        log,
        query.start,
        isolation=query.isolation,
        limit=query.limit,
        version=None if query.version is UNSET else query.version,
        timestamp_ms=None if query.as_of is UNSET else parse_time("as_of", query.as_of, now_ms=now_ms),
        skips_open=query.skip_open,
    )


@_endpoint("GET", f"{_PARTITION}/stream", EVENT_STREAM, query=models.StreamQuery, headers=("Last-Event-ID",))
async def stream_records(
    exchange: Exchange, *, topic: str, partition: int, query: models.StreamQuery, last_event_id: str | None
) -> None:
    """Follow a partition as server-sent events. Each event has a record as its data, and an id to resume with."""
    log = await exchange.caller.log(topic, partition, Operation.READ)
    if last_event_id is None:
        position = event_ids.history_of(log).begin(reads.resolve_start(log, query.start, query.isolation))
    else:
        position = event_ids.parse_event_id(last_event_id)
        start = reads.resolve_start(log, str(event_ids.resume_offset(log, position)), query.isolation)
        position = event_ids.history_of(log).advance(position, start, stable_end=position.stable_end)
    with exchange.server.waits.slot():
        await exchange.unless_disconnected(following.stream(exchange, log, position, query.isolation))


@_endpoint("GET", f"{_PARTITION}/versions", models.VersionList, query=models.VersionsQuery)
async def list_versions(
    exchange: Exchange, *, topic: str, partition: int, query: models.VersionsQuery
) -> models.VersionList:
    """List a partition's delta commits, newest first."""
    log = await exchange.caller.log(topic, partition, Operation.READ)
    before = None if query.before is UNSET else query.before
    return await versions.list_versions(exchange.caller, log, limit=query.limit, before=before)


@_endpoint("GET", _PARTITION + "/versions/{version}", models.Version)
async def describe_version(exchange: Exchange, *, topic: str, partition: int, version: int) -> models.Version:
    """Describe one delta commit."""
    log = await exchange.caller.log(topic, partition, Operation.READ)
    return await versions.describe_version(exchange.caller, log, version)


# --- administration ---


@_endpoint("GET", "/topics", models.TopicList, query=models.TopicsQuery)
async def list_topics(exchange: Exchange, *, query: models.TopicsQuery) -> models.TopicList:
    """List the topics."""
    listed = topics.list_topics(exchange.caller, include_internal=query.internal)
    page, next_cursor = page_of(listed, query, lambda each: each.name)
    return models.TopicList([topics.summary_of(exchange.caller, each) for each in page], next_cursor)


@_endpoint("POST", "/topics", models.Topic, status=201, body=models.NewTopic)
async def create_topic(exchange: Exchange, *, body: models.NewTopic) -> models.Topic:
    """Create a topic."""
    return await topics.create_topic(exchange.caller, body)


@_endpoint("GET", "/topics/{topic}", models.TopicDetail)
async def describe_topic(exchange: Exchange, *, topic: str) -> models.TopicDetail:
    """Describe a topic's partitions and configuration."""
    return await topics.describe_topic(exchange.caller, topic)


@_endpoint("PATCH", "/topics/{topic}", models.TopicDetail, body=models.TopicChange)
async def change_topic(exchange: Exchange, *, topic: str, body: models.TopicChange) -> models.TopicDetail:
    """Change a topic's configuration, or add partitions."""
    await topics.change_topic(exchange.caller, topic, body)
    return await topics.describe_topic(exchange.caller, topic)


@_endpoint("DELETE", "/topics/{topic}", None, status=204)
async def delete_topic(exchange: Exchange, *, topic: str) -> None:
    """Delete a topic and its records."""
    await topics.delete_topic(exchange.caller, topic)


@_endpoint("GET", "/transactions", models.TransactionList, query=models.ListQuery)
async def list_transactions(exchange: Exchange, *, query: models.ListQuery) -> models.TransactionList:
    """List the transactional ids and their open transactions."""
    listed = await transactions.list_transactions(exchange.caller)
    page, next_cursor = page_of(listed, query, lambda each: each.transactional_id)
    return models.TransactionList(await transactions.with_partitions(exchange.caller, page), next_cursor)


@_endpoint("POST", "/transactions/{id:path}:abort", models.AbortResult)
async def abort_transaction(exchange: Exchange, *, id: str) -> models.AbortResult:  # noqa: A002  named in the path
    """Abort the open transaction of a transactional id, and fence its producer."""
    return await transactions.abort_transaction(exchange.caller, id)


@_endpoint("GET", "/transactions/{id:path}", models.Transaction)
async def describe_transaction(exchange: Exchange, *, id: str) -> models.Transaction:  # noqa: A002  named in the path
    """Describe a transactional id, and the consumer groups that wait on its transaction."""
    return await transactions.describe_transaction(exchange.caller, id)


@_endpoint("GET", "/groups", models.GroupList, query=models.ListQuery)
async def list_groups(exchange: Exchange, *, query: models.ListQuery) -> models.GroupList:
    """List the consumer groups."""
    return models.GroupList(*page_of(await group_list.list_groups(exchange.caller), query, lambda each: each.group))


@_endpoint("PUT", "/groups/{group:path}/offsets", models.ResetResult, body=models.OffsetsInput)
async def reset_offsets(exchange: Exchange, *, group: str, body: models.OffsetsInput) -> models.ResetResult:
    """Set the offsets of a group that has no members, or preview that."""
    return await groups.reset_group(
        exchange.caller, group, body.offsets, is_applied=not body.dry_run, accepts_loss=body.accept_loss
    )


@_endpoint("GET", "/groups/{group:path}", models.GroupDetail)
async def describe_group(exchange: Exchange, *, group: str) -> models.GroupDetail:
    """Describe a group's members, offsets and lag."""
    return await groups.describe_group(exchange.caller, group)


@_endpoint("DELETE", "/groups/{group:path}", None, status=204)
async def delete_group(exchange: Exchange, *, group: str) -> None:
    """Delete a group that has no members, and its offsets."""
    await groups.delete_group(exchange.caller, group)


@_endpoint("GET", "/cluster", models.Cluster)
async def describe_cluster(exchange: Exchange) -> models.Cluster:
    """Describe the cluster, with the addresses for Kafka clients and the roles of its members."""
    return cluster.describe_cluster(exchange.caller)
