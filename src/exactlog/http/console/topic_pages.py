"""The pages that list, describe, create, configure and delete topics."""

import re
from asyncio.tasks import sleep
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Final, Literal

from msgspec import DecodeError, json
from msgspec.structs import replace
from starlette.responses import Response

from exactlog.broker.maintenance import retention_of
from exactlog.broker.topics.topic_registry import Topic
from exactlog.client.deletion_forecast import RETENTION_KEYS, DeletionForecast, forecast_deletion, forecast_retention
from exactlog.client.deletion_report import describe_losses, describe_room
from exactlog.core.config.definition import InvalidConfig, parse_config_value
from exactlog.core.config.topic_configs import find_topic_config_key
from exactlog.core.group.limits import is_sink_record
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.text.quantities import setting_in_units
from exactlog.http.caller import Caller
from exactlog.http.console import charts
from exactlog.http.console.group_lag import blockers_of
from exactlog.http.console.group_pages import page_of_groups
from exactlog.http.console.rendering import (
    OPENING_WAIT_S,
    ROWS,
    ListQuery,
    paginate,
    redirect,
    render,
    sort_rows,
    topic_name,
)
from exactlog.http.console.topic_settings import RETENTION_CHOICES_MS, in_words, settings_of
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.models import (
    Count,
    Input,
    Limit,
    Name,
    NewTopic,
    PartitionCount,
    PartitionIndex,
    ShortText,
    TopicChange,
    TopicName,
)
from exactlog.http.operations import groups, topics, versions
from exactlog.http.operations.group_delays import first_timestamp_ms
from exactlog.http.operations.listing import name_matches
from exactlog.http.problems import ProblemError, invalid
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.type_preparation import prepared

_DELETING_KEYS: Final = ("retention", "cleanup", "compact")  # parts of the names of settings that can delete records
_MEASURES: Final[Mapping[str, Callable[[PartitionLog], int]]] = {
    "offsets": lambda log: log.high_watermark - log.log_start_offset,
    "held": lambda log: log.high_watermark - log.last_stable_offset,
    "size": lambda log: sum(segment.size for segment in log.segments),
}


class _TopicsQuery(ListQuery, frozen=True):
    deleted: bool = False


class _VersionsQuery(Input, frozen=True):
    partition: PartitionIndex = 0
    before: Count | None = None


class _DetailsQuery(Input, frozen=True):
    partition: PartitionIndex | None = None
    page: Limit = 1
    changed: bool = False


class _SettingQuery(Input, frozen=True):
    """With `action`, the page previews a change of the retention."""

    key: Name
    value: ShortText = ""
    action: Literal["set", "restore"] | None = None
    changed: Literal["value", "losses"] | None = None


class _Confirmation(Input, frozen=True, kw_only=True):
    """A form that holds the id of the topic that its page showed."""

    topic_id: Name | None = None


class _SettingForm(_Confirmation, frozen=True):
    """The form of a retention has `losers`, the losses that its page named. A script without it gets no preview."""

    value: ShortText = ""
    action: Literal["set", "restore"] = "set"
    losers: str | None = None


class _TopicForm(Input, frozen=True):
    name: TopicName
    partitions: PartitionCount
    cleanup: Literal["", "delete", "compact", "compact,delete"] = ""
    retention_ms: ShortText = ""


class _PartitionsForm(_Confirmation, frozen=True):
    partitions: PartitionCount


class _DeleteForm(_Confirmation, frozen=True):
    name: ShortText = ""


async def _topics(exchange: Exchange) -> Response:
    caller, query = exchange.caller, exchange.query(_TopicsQuery, is_form=True)
    found = [each for each in topics.list_topics(caller) if name_matches(each.name, query.search)]
    page = paginate(await _sorted(caller, found, query.sort), query.page)
    keys = [topics.partitions_of(topic) for topic in page.items]
    await caller.open([key for of_topic in keys for key in of_topic], wait_s=OPENING_WAIT_S)
    partitions = [[topics.describe_partition(caller, key) for key in of_topic] for of_topic in keys]
    kinds = []
    for topic in page.items:
        await exchange.server.pacer.pause()
        kinds.append(exchange.server.library_topics.kind_of(caller, topic))
    return render(
        exchange,
        "topics",
        query=query,
        page=page,
        rows=zip(page.items, partitions, kinds, strict=True),
        defaults=caller.services.config.topic_defaults,
        retentions_ms=RETENTION_CHOICES_MS,
    )


async def _sorted(caller: Caller, found: list[Topic], sort: str) -> list[Topic]:
    """Sort topics. A partition that is not open yet counts as empty, and each refresh opens more of them."""
    column = sort.removeprefix("-")
    if column not in _MEASURES:
        return sort_rows(found, sort, {"name": attrgetter("name"), "partitions": attrgetter("partition_count")})
    await caller.open([key for topic in found for key in topics.partitions_of(topic)], wait_s=OPENING_WAIT_S)

    def total(topic: Topic) -> int:
        logs = map(caller.open_log, topics.partitions_of(topic))
        return sum(_MEASURES[column](log) for log in logs if log is not None)

    return sort_rows(found, sort, {column: total})


async def _create(exchange: Exchange) -> Response:
    form = exchange.form(_TopicForm)
    retention_ms = "" if form.cleanup == "compact" else form.retention_ms  # the page hides it, but the browser sends it
    chosen = {"cleanup.policy": form.cleanup, "retention.ms": retention_ms}
    new = NewTopic(
        name=form.name, partitions=form.partitions, config={key: text for key, text in chosen.items() if text}
    )
    await topics.create_topic(exchange.caller, new)
    tab = "" if exchange.caller.allows(Operation.READ, ResourceType.TOPIC, form.name) else "/details"
    return redirect(exchange, f"/topics/{form.name}{tab}")


async def _versions(exchange: Exchange) -> Response:
    caller, name, query = exchange.caller, topic_name(exchange), exchange.query(_VersionsQuery)
    log = await caller.log(name, query.partition, Operation.READ)
    listed = await versions.list_versions(caller, log, limit=ROWS, before=query.before)
    return render(exchange, "versions", topic=caller.topic(name, Operation.READ), query=query, listed=listed)


async def _consumers(exchange: Exchange) -> Response:
    caller, name, query = exchange.caller, topic_name(exchange), exchange.query(ListQuery, is_form=True)
    page = await page_of_groups(caller, await groups.consumers_of(caller, name), query, name)
    topic = caller.topic(name, Operation.DESCRIBE)
    blockers = await blockers_of(caller, page.items)
    return render(exchange, "topic_consumers", topic=topic, query=query, page=page, blockers=blockers)


async def _details(exchange: Exchange) -> Response:
    caller, name, query = exchange.caller, topic_name(exchange), exchange.query(_DetailsQuery)
    topic = caller.topic(name, Operation.DESCRIBE)
    page = paginate(topics.partitions_of(topic), query.page)
    settings = settings_of(await topics.describe_configs(caller, name))
    measured = topics.partitions_of(topic) if settings and retention_of(topic) else []
    await caller.open([*page.items, *measured], wait_s=OPENING_WAIT_S)
    forecast = None
    if settings and all(caller.open_log(key) is not None for key in measured):  # a forecast would wait for the others
        forecast = await forecast_retention(await caller.client(), name, {}, with_losses=False)
    return render(
        exchange,
        "topic_details",
        oldest_ms={key.partition: await _oldest_ms(caller, key) for key in page.items},
        retention=[] if forecast is None else [*describe_room(forecast), *forecast.unknown],
        is_only_compacted=forecast is not None and forecast.is_only_compacted,
        topic=topic,
        query=query,
        page=page,
        partitions=[topics.describe_partition(caller, key) for key in page.items],
        traffic=charts.trend(exchange.server.trends.traffic.get(topic.topic_id)),
        settings=settings,
        may_configure=caller.allows(Operation.ALTER_CONFIGS, ResourceType.TOPIC, name),
        may_grow=_may_change(caller, Operation.ALTER, topic),
        may_delete=_may_change(caller, Operation.DELETE, topic),
    )


async def _oldest_ms(caller: Caller, key: TopicPartition) -> int | None:
    await sleep(0)
    log = caller.open_log(key)
    return None if log is None else await first_timestamp_ms(log, log.log_start_offset)


def _may_change(caller: Caller, operation: Operation, topic: Topic) -> bool:
    return not topics.is_internal(caller, topic) and caller.allows(operation, ResourceType.TOPIC, topic.name)


def _check_is_same_topic(caller: Caller, name: str, form: _Confirmation, operation: Operation) -> None:
    if form.topic_id is not None and form.topic_id != str(caller.topic(name, operation).topic_id):
        raise ProblemError(409, "log-changed", f"topic {name} was recreated in the meantime, so nothing was changed")


async def _edit_setting(exchange: Exchange) -> Response:
    caller, name, query = exchange.caller, topic_name(exchange), exchange.query(_SettingQuery)
    wanted = query.key
    topic = caller.topic(name, Operation.DESCRIBE_CONFIGS)
    settings = settings_of(await topics.describe_configs(caller, name))
    current = next((each for each in settings if each.key.name == wanted), None)
    if current is None:
        raise NotFoundError(f"a topic has no setting {wanted}")
    forecast = None
    if query.action is not None and wanted in RETENTION_KEYS:
        forecast = await forecast_retention(await caller.client(), name, _changes(wanted, query.action, query.value))
    return render(
        exchange,
        "topic_setting",
        topic=topic,
        query=query,
        key=current.key,
        current=current,
        can_delete=any(part in wanted for part in _DELETING_KEYS),
        is_retention=wanted in RETENTION_KEYS,
        forecast=forecast,
        previewed=_in_units(wanted, query.value) if query.action == "set" else "the default",
        room=describe_room(forecast) if forecast else [],
        losses=_largest_first(forecast) if forecast else [],
        losers=json.encode(_losers(forecast) if forecast else (), order="sorted").decode(),
    )


def _in_units(key: str, text: str) -> str:
    """Return a typed value as the broker will understand it, because `7` alone does not say milliseconds."""
    number = setting_in_units(key, text).strip()
    words = in_words(number, key) if re.fullmatch("-?[0-9]{1,19}", number) else ""
    if number == "0":
        words = "0 milliseconds" if key.endswith(".ms") else "0 B"
    return words or text


def _largest_first(forecast: DeletionForecast) -> list[str]:
    losses = sorted(forecast.losses, key=lambda each: (-each.count, -each.later_count))
    return describe_losses(replace(forecast, losses=losses))


def _losers(forecast: DeletionForecast) -> set[str]:
    return {f"{each.kind}:{each.group}" for each in (*forecast.losses, *(forecast.compaction_losses or ()))}


def _names_in(text: str) -> set[str]:
    try:
        return json.decode(text, type=prepared(set[str]))
    except DecodeError as error:
        raise invalid(f"invalid list of groups: {error}") from error


def _changes(key: str, action: str, text: str) -> dict[str, str | None]:
    return {key: setting_in_units(key, text) if action == "set" else None}


async def _change_setting(exchange: Exchange) -> Response:
    """Change a setting. A retention is previewed first, and again if its value or the groups that lose have changed."""
    caller, name = exchange.caller, topic_name(exchange)
    query, form = exchange.query(_SettingQuery), exchange.form(_SettingForm)
    _check_is_same_topic(caller, name, form, Operation.ALTER_CONFIGS)
    changes = _changes(query.key, form.action, form.value)
    if form.losers is not None:
        key, text = find_topic_config_key(query.key), changes[query.key]
        if key is not None and text is not None and isinstance(parsed := parse_config_value(key, text), InvalidConfig):
            raise invalid(parsed.reason, parsed.hint)
        preview = partial(redirect, exchange, f"/topics/{name}/setting", key=query.key, action=form.action)
        if query.action is None or changes != _changes(query.key, query.action, query.value):
            return preview(value=form.value, changed="value" if query.action == form.action else None)
        forecast = await forecast_retention(await caller.client(), name, changes)
        if not _losers(forecast) <= _names_in(form.losers):
            return preview(value=form.value, changed="losses")
    await topics.change_topic(caller, name, TopicChange(config=dict(changes)))
    return redirect(exchange, f"/topics/{name}/details", changed="true")


async def _confirm_growth(exchange: Exchange) -> Response:
    return render(exchange, "topic_growth", topic=exchange.caller.topic(topic_name(exchange), Operation.DESCRIBE))


async def _grow(exchange: Exchange) -> Response:
    name, form = topic_name(exchange), exchange.form(_PartitionsForm)
    _check_is_same_topic(exchange.caller, name, form, Operation.ALTER)
    await topics.change_topic(exchange.caller, name, TopicChange(partitions=form.partitions))
    return redirect(exchange, f"/topics/{name}/details", changed="true")


async def _confirm_deletion(exchange: Exchange) -> Response:
    caller, name = exchange.caller, topic_name(exchange)
    consumers = sorted((each.group for each in await groups.consumers_of(caller, name)), key=is_sink_record)
    forecast = await exchange.unless_disconnected(forecast_deletion(await caller.client(), name))
    return render(
        exchange,
        "topic_deletion",
        topic=caller.topic(name, Operation.DESCRIBE),
        consumers=consumers,
        losses=_largest_first(forecast),
        unknown=forecast.unknown,
    )


async def _delete(exchange: Exchange) -> Response:
    name, form = topic_name(exchange), exchange.form(_DeleteForm)
    _check_is_same_topic(exchange.caller, name, form, Operation.DELETE)
    if form.name.strip() != name:
        raise invalid(f"the name that you typed is not {name}, so nothing was deleted")
    await topics.delete_topic(exchange.caller, name)
    return redirect(exchange, "/topics", deleted="true")


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (
    ("GET", "/topics", _topics),
    ("POST", "/topics", _create),
    ("GET", "/topics/{topic}/versions", _versions),
    ("GET", "/topics/{topic}/consumers", _consumers),
    ("GET", "/topics/{topic}/details", _details),
    ("GET", "/topics/{topic}/setting", _edit_setting),
    ("POST", "/topics/{topic}/setting", _change_setting),
    ("GET", "/topics/{topic}/grow", _confirm_growth),
    ("POST", "/topics/{topic}/grow", _grow),
    ("GET", "/topics/{topic}/delete", _confirm_deletion),
    ("POST", "/topics/{topic}/delete", _delete),
)
