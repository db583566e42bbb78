"""Puts a `DeletionForecast` into sentences, for the command line and the console."""

import shlex
from typing import Final

from exactlog.client.deletion_forecast import DeletionForecast, Room
from exactlog.client.unread_losses import GroupLoss
from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.core.log.retention import UNLIMITED
from exactlog.core.model.ids import TimestampMs
from exactlog.core.model.time_units import format_duration
from exactlog.core.text.quantities import format_size

_NOUNS: Final = {
    "unread": ("unread record", "unread records"),
    "retries": ("waiting retry", "waiting retries"),
    "delayed": ("delayed record", "delayed records"),
    "letters": ("dead letter that waits for a redrive", "dead letters that wait for a redrive"),
    "failed jobs": ("failed job that waits for a redrive", "failed jobs that wait for a redrive"),
}


def describe_forecast(forecast: DeletionForecast, *, archive: str | None = None) -> list[str]:
    """Return the whole report: disk space, the groups that lose records, and the unknown facts."""
    return [*describe_room(forecast, archive=archive), *describe_losses(forecast), *forecast.unknown]


def describe_losses(forecast: DeletionForecast) -> list[str]:
    """Return a sentence for each loss. Those of a compaction follow its explanation."""
    lines = list(map(describe_loss, forecast.losses))
    if forecast.compaction_losses is not None:
        lines.append(
            f"Compaction deletes each record of topic {forecast.topic} that has no key, or a newer record with its "
            "key. A Processor's dead letters cannot be redriven to a compacted topic."
        )
        lines += [
            f"Group {each.group} can lose up to {_counted(each, each.count)} to compaction."
            for each in forecast.compaction_losses
        ]
    return lines


def describe_room(forecast: DeletionForecast, *, archive: str | None = None) -> list[str]:
    """Say how much disk space comes back and when, and which trim frees more. That trim uses `archive`, if given."""
    topic, room = forecast.topic, forecast.room
    if forecast.is_only_compacted:
        return [f"A retention has no effect on topic {topic}, because its cleanup.policy does not include delete."]
    if forecast.retention == UNLIMITED:
        is_kept = forecast.compaction_losses is None
        return [f"Topic {topic} has no retention{', so it keeps all its records' if is_kept else ''}."]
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
    is_stuck = room.is_disk_full and not room.freed_bytes
    if is_stuck:
        lines.append("The disk is full, so the broker rejects the writes that retention.bytes waits for.")
    return lines + _freeing_commands(forecast, room, archive=archive, is_stuck=is_stuck)


def _freeing_commands(forecast: DeletionForecast, room: Room, *, archive: str | None, is_stuck: bool) -> list[str]:
    topic, lines = forecast.topic, []
    if room.trim is not None:
        to = f"@{format_timestamp(TimestampMs(room.trim.to_ms))}"
        partitions = [word for each in forecast.partitions for word in ("-p", str(each))]
        verb, flags = ("archives", ["--archive", archive]) if archive else ("deletes", [])
        command = shlex.join(["exactlog", "topic", "trim", topic, "--to", to, *partitions, *flags])
        freed = format_size(room.trim.freed_bytes)
        lines.append(f"A trim that also {verb} newer records frees {freed} now: `{command}`")
        if not archive:
            copy = "" if is_stuck else ", or `--archive URL` to keep a copy"
            lines.append(f"That trim deletes unread records too. Add `--dry-run` to see them{copy}.")
        if is_stuck and not archive:
            lines.append(f"An archive on another disk frees as much, and keeps them: `{command} --archive URL`")
    return lines


def describe_loss(loss: GroupLoss) -> str:
    """Say how many records of which kind a group loses."""

    def records(count: int) -> str:
        return f"{'' if loss.is_exact else 'up to '}{_counted(loss, count)}"

    if not loss.has_position:
        return (
            f"Group {loss.group} can lose up to {_counted(loss, loss.count + loss.later_count)}, because it reads the "
            "topic but has committed no offset there."
        )
    if loss.delay_ms is not None:
        total = loss.count + loss.later_count
        return (
            f"Group {loss.group} can lose {records(total) if total else 'new records'}, because its delay "
            f"of {format_duration(loss.delay_ms)} is not shorter than the retention. Its workers will fail to start."
        )
    remedy = "redrive them" if loss.kind in {"letters", "failed jobs"} else "catch up"
    later = f"{records(loss.later_count)} if it does not {remedy} before their segment is deleted"
    if not loss.count:
        return f"Group {loss.group} loses {later}."
    return f"Group {loss.group} loses {records(loss.count)}{f', and another {later}' if loss.later_count else ''}."


def _counted(loss: GroupLoss, count: int) -> str:
    return f"{count:,} {_NOUNS[loss.kind][count != 1]}"


def _conditions(room: Room) -> list[str]:
    conditions = []
    if room.next_in_ms is not None:
        conditions.append(f"in about {_time(room.next_in_ms)}")
    if room.next_after_bytes is not None and not room.is_disk_full:
        conditions.append(
            f"after up to {format_size(room.next_after_bytes)} of writes to each partition's later segments"
        )
    return conditions


def _time(duration_ms: int) -> str:
    return format_duration(max(duration_ms, 1000))  # The broker looks for files to delete once a second.
