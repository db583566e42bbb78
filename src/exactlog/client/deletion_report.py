"""Puts a `DeletionForecast` into sentences, for the command line and the console."""

import shlex

from exactlog.client.deletion_forecast import DeletionForecast, Room
from exactlog.client.unread_losses import GroupLoss
from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.core.log.retention import UNLIMITED
from exactlog.core.model.ids import TimestampMs
from exactlog.core.model.time_units import format_duration
from exactlog.core.text.quantities import format_size


def describe_forecast(forecast: DeletionForecast, *, archives: bool = False) -> list[str]:
    """Return the whole report: disk space, the groups that lose records, and the unknown facts."""
    return [*describe_room(forecast, archives=archives), *map(describe_loss, forecast.losses), *forecast.unknown]


def describe_room(forecast: DeletionForecast, *, archives: bool = False) -> list[str]:
    """Say how much disk space comes back and when, and which trim frees more. With `archives`, that trim does too."""
    topic, room = forecast.topic, forecast.room
    if forecast.is_only_compacted:
        return [f"A retention has no effect on topic {topic}, because its cleanup.policy does not include delete."]
    if forecast.retention == UNLIMITED:
        return [f"Topic {topic} has no retention, so it keeps all its records."]
    if room is None:
        return []
    if not room.stored_bytes:
        return [f"Topic {topic} has no records to delete."]
    subject = "The trim" if forecast.is_trim else "The retention"
    stored = f"the {format_size(room.stored_bytes)} of topic {topic}"
    if room.freed_bytes:
        lines = [f"{subject} frees {format_size(room.freed_bytes)} of {stored} within {_time(room.freed_in_ms)}."]
    else:
        lines = [f"{subject} frees none of {stored} now, because a segment stays until all its records are deleted."]
    if conditions := _conditions(room):
        lines.append(f"It frees the next {format_size(room.next_bytes)} {' or '.join(conditions)}.")
    if room.trim is not None:
        to = f"@{format_timestamp(TimestampMs(room.trim.to_ms))}"
        partitions = [word for each in forecast.partitions for word in ("-p", str(each))]
        verb, flags = ("archives", ["--archive", "NEW_URL"]) if archives else ("deletes", [])
        command = shlex.join(["exactlog", "topic", "trim", topic, "--to", to, *partitions, *flags])
        freed = format_size(room.trim.freed_bytes)
        lines.append(f"A trim that also {verb} newer records frees {freed} now: `{command}`")
        if not archives:
            lines.append(
                "That trim deletes unread records too. Add `--dry-run` to see them, or `--archive URL` to keep a copy."
            )
    return lines


def describe_loss(loss: GroupLoss) -> str:
    """Say how many unread records a group loses."""

    def records(count: int) -> str:
        return f"{'' if loss.is_exact else 'up to '}{count:,} unread record{'' if count == 1 else 's'}"

    if loss.delay_ms is not None:
        total = loss.count + loss.later_count
        return (
            f"Group {loss.group} can lose {records(total) if total else 'new records'}, because its delay "
            f"of {format_duration(loss.delay_ms)} is not shorter than the retention. Its workers will fail to start."
        )
    later = f"{records(loss.later_count)} if it does not catch up before their segment is deleted"
    if not loss.count:
        return f"Group {loss.group} loses {later}."
    return f"Group {loss.group} loses {records(loss.count)}{f', and another {later}' if loss.later_count else ''}."


def _conditions(room: Room) -> list[str]:
    conditions = []
    if room.next_in_ms is not None:
        conditions.append(f"in about {_time(room.next_in_ms)}")
    if room.next_after_bytes is not None:
        conditions.append(
            f"after up to {format_size(room.next_after_bytes)} of writes to each partition's later segments"
        )
    return conditions


def _time(duration_ms: int) -> str:
    return format_duration(max(duration_ms, 1000))  # The broker looks for files to delete once a second.
