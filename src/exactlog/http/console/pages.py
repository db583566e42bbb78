"""The console's pages.

Every page works without JavaScript, and its URL holds all of its state. htmx only refreshes a page's live region.
Group ids and transactional ids are query parameters, because a browser rewrites path segments such as `..`.
"""

from collections.abc import Sequence
from functools import cache
from importlib.resources import files
from typing import Final
from urllib.parse import urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.responses import HTMLResponse, RedirectResponse, Response

from exactlog import __version__
from exactlog.client.transactions import OPEN_STATES
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.record.batch_builder import NewRecord
from exactlog.http.activity import INTERVAL_MS, SAMPLES_MAX
from exactlog.http.caller import Caller
from exactlog.http.console import charts, formats
from exactlog.http.exchange import Exchange, Handler, convert
from exactlog.http.models import Count, Input, Name, NewTopic, PartitionCount, PartitionIndex, TopicName
from exactlog.http.monitoring import health_notes
from exactlog.http.operations import appends, cluster, groups, reads, topics, transactions, versions
from exactlog.http.operations.log_scan import ALL_STATES
from exactlog.http.problems import ProblemError

ROWS: Final = 50
TRANSACTIONS_SHOWN_MAX: Final = 500
_STATIC_TYPES: Final = {
    "console.css": "text/css",
    "console.js": "text/javascript",
    "htmx-4.0.1.min.js": "text/javascript",
    "htmx-LICENSE.txt": "text/plain",
    "icon.svg": "image/svg+xml",
}


class _BrowserQuery(Input, frozen=True, rename={"start": "from"}):
    partition: PartitionIndex = 0
    start: Count | None = None
    version: Count | None = None
    live: bool = False
    written: Count | None = None


class _VersionsQuery(Input, frozen=True):
    partition: PartitionIndex = 0
    before: Count | None = None


class _IdQuery(Input, frozen=True):
    id: Name


class _AbortedQuery(Input, frozen=True):
    aborted: bool = False


class _AbortForm(Input, frozen=True):
    started_at: Count


class _TopicForm(Input, frozen=True):
    name: TopicName
    partitions: PartitionCount


class _ProduceForm(Input, frozen=True):
    partition: PartitionIndex
    key: str = ""
    value: str = ""


async def _overview(exchange: Exchange) -> Response:
    caller = exchange.caller
    sees_cluster = caller.allows(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
    samples = list(exchange.server.activity.samples) if sees_cluster else []
    listed = await topics.list_topics(caller)
    open_ones = await transactions.list_transactions(caller, OPEN_STATES - {"PrepareEpochFence"})
    return _render(
        "overview",
        services=caller.services,
        notes=health_notes(caller.services),
        topics=listed,
        groups=await groups.list_groups(caller),
        transactions=sorted(open_ones, key=lambda each: -(each.open_for_ms or 0)),
        throughput=charts.chart([sample.records_per_s for sample in samples]),
        latency=charts.chart([sample.commit_ms for sample in samples]),
        bytes_per_s=samples[-1].bytes_per_s if samples else 0,
        window_s=SAMPLES_MAX * INTERVAL_MS // 1000,
    )


async def _topics(exchange: Exchange) -> Response:
    listed = await topics.list_topics(exchange.caller)
    partitions = await topics.describe_partitions(exchange.caller, {each.topic: each.partitions for each in listed})
    return _render("topics", rows=[(each, partitions[each.topic]) for each in listed])


async def _create_topic(exchange: Exchange) -> Response:
    form = await exchange.form(_TopicForm)
    await topics.create_topic(exchange.caller, NewTopic(name=form.name, partitions=form.partitions))
    return RedirectResponse(url(f"/topics/{form.name}"), 303)


async def _records(exchange: Exchange) -> Response:
    caller, name, query = exchange.caller, _topic_name(exchange), exchange.query(_BrowserQuery)
    log = await caller.log(name, query.partition, Operation.READ)
    if query.version is None:
        await reads.publish(log)
        newest = log.high_watermark - ROWS
        start = max(log.log_start_offset, min(log.high_watermark, newest if query.start is None else query.start))
        page = await reads.read_page(log, start, isolation="read_uncommitted", limit=ROWS, states=ALL_STATES)
    else:
        if query.start is None:
            end = await versions.read_as_of(
                caller, log, "end", isolation="read_committed", limit=1, version=query.version
            )
            start = max(log.log_start_offset, end.end_offset - ROWS)
        else:
            start = max(log.log_start_offset, query.start)
        page = await versions.read_as_of(
            caller, log, str(start), isolation="read_committed", limit=ROWS, version=query.version
        )
    return _render(
        "records",
        topic=caller.topic(name, Operation.READ),
        query=query,
        log=log,
        page=page,
        start=start,
        rows=ROWS,
        owners=await _owners(caller, page),
    )


async def _owners(caller: Caller, page: reads.Page) -> dict[int, str]:
    """Return the transactional ids of the open transactions on a page, by producer id."""
    if not any(each.state == "open" for each in page.found):
        return {}
    listings = await (await caller.client()).list_transactions(states=["Ongoing"])
    return {listing.producer_id: listing.transactional_id for listing in listings}


async def _produce(exchange: Exchange) -> Response:
    name, form = _topic_name(exchange), await exchange.form(_ProduceForm)
    value = form.value.replace("\r\n", "\n")  # browsers send every line break as CRLF
    record = NewRecord(value.encode(), form.key.encode() or None)
    result = await appends.append_batch(exchange.caller, name, form.partition, [record])
    return RedirectResponse(url(f"/topics/{name}", partition=form.partition, written=result.offset_start), 303)


async def _versions(exchange: Exchange) -> Response:
    caller, name, query = exchange.caller, _topic_name(exchange), exchange.query(_VersionsQuery)
    log = await caller.log(name, query.partition, Operation.READ)
    listed = await versions.list_versions(caller, log, limit=ROWS, before=query.before)
    return _render("versions", topic=caller.topic(name, Operation.READ), query=query, listed=listed)


async def _topic_details(exchange: Exchange) -> Response:
    name = _topic_name(exchange)
    detail = await topics.describe_topic(exchange.caller, name)
    query = exchange.query(_VersionsQuery)
    return _render("topic_details", topic=exchange.caller.topic(name, Operation.DESCRIBE), detail=detail, query=query)


async def _transactions(exchange: Exchange) -> Response:
    listed = await transactions.list_transactions(exchange.caller)
    listed.sort(key=lambda each: (each.open_for_ms is None, -(each.open_for_ms or 0)))
    return _render(
        "transactions",
        transactions=listed[:TRANSACTIONS_SHOWN_MAX],
        total=len(listed),
        aborted=exchange.query(_AbortedQuery).aborted,
    )


async def _transaction(exchange: Exchange) -> Response:
    found = await transactions.describe_transaction(exchange.caller, exchange.query(_IdQuery).id)
    return _render("transaction", transaction=found)


async def _confirm_abort(exchange: Exchange) -> Response:
    found = await transactions.describe_transaction(exchange.caller, exchange.query(_IdQuery).id)
    return _render("abort", transaction=found)


async def _abort(exchange: Exchange) -> Response:
    form = await exchange.form(_AbortForm)
    await transactions.abort_transaction(exchange.caller, exchange.query(_IdQuery).id, started_at=form.started_at)
    return RedirectResponse(url("/transactions", aborted="true"), 303)


async def _groups(exchange: Exchange) -> Response:
    return _render("groups", groups=await groups.describe_groups(exchange.caller))


async def _group(exchange: Exchange) -> Response:
    return _render("group", group=await groups.describe_group(exchange.caller, exchange.query(_IdQuery).id))


async def _cluster(exchange: Exchange) -> Response:
    exchange.caller.require(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
    services = exchange.caller.services
    return _render(
        "cluster",
        cluster=cluster.describe_cluster(exchange.caller),
        status=None if services.cluster is None else services.cluster.status(),
        min_in_sync=services.config.cluster_min_in_sync,
    )


async def _static(exchange: Exchange) -> Response:
    name = exchange.path["name"]
    if name not in _STATIC_TYPES:
        raise ProblemError(404, "not-found", f"there is no file {name}")
    return Response(_static_content(name), media_type=_STATIC_TYPES[name])


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (
    ("GET", "/", _overview),
    ("GET", "/topics", _topics),
    ("POST", "/topics", _create_topic),
    ("GET", "/topics/{topic}", _records),
    ("POST", "/topics/{topic}", _produce),
    ("GET", "/topics/{topic}/versions", _versions),
    ("GET", "/topics/{topic}/details", _topic_details),
    ("GET", "/transactions", _transactions),
    ("GET", "/transaction", _transaction),
    ("GET", "/transaction/abort", _confirm_abort),
    ("POST", "/transaction/abort", _abort),
    ("GET", "/groups", _groups),
    ("GET", "/group", _group),
    ("GET", "/cluster", _cluster),
    ("GET", "/static/{name}", _static),
)


def error_page(error: ProblemError) -> Response:
    """Render an error for a browser."""
    response = _render("error", problem=error.problem)
    response.status_code = error.problem.status
    response.headers.update(error.headers)
    return response


def url(path: str, **parameters: object) -> str:
    """Build a link. Parameters that are None are omitted, and `start` is written as `from`."""
    given = {"from" if name == "start" else name: value for name, value in parameters.items() if value is not None}
    return f"{path}?{urlencode(given)}" if given else path


def _topic_name(exchange: Exchange) -> str:
    name: str = convert(exchange.path["topic"], TopicName, "topic")
    return name


def _render(template: str, **values: object) -> Response:
    return HTMLResponse(_environment().get_template(f"{template}.html").render(values))


@cache
def _environment() -> Environment:
    environment = Environment(
        loader=PackageLoader(__package__),
        autoescape=True,
        undefined=StrictUndefined,
        auto_reload=False,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    filters = (formats.number, formats.short_number, formats.size, formats.duration, formats.time, formats.content)
    environment.filters.update({function.__name__: function for function in filters})
    environment.globals.update(url=url, version=__version__, missing=formats.MISSING, charts=charts)
    return environment


@cache
def _static_content(name: str) -> bytes:
    return (files(__package__) / "static" / name).read_bytes()
