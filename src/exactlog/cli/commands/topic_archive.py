"""`exactlog topic trim --archive`: moves the records to an archive instead of only deleting them."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import dropwhile
from pathlib import Path

from exactlog.backup.archive import Offsets, TopicArchiver
from exactlog.backup.archive_registration import change_archives
from exactlog.backup.archive_table import record_times
from exactlog.backup.location import open_store
from exactlog.cli.arguments.offsets import ends_of
from exactlog.cli.formats.output import Row
from exactlog.cli.progress import step_progress
from exactlog.cli.settings import Settings
from exactlog.client.deletion_forecast import forecast_trim
from exactlog.client.deletion_report import describe_forecast, describe_loss
from exactlog.client.ports import Client, IsolationLevel
from exactlog.client.unread_losses import GroupLoss, find_losses
from exactlog.core.group.limits import is_lag_report
from exactlog.core.model.errors import DataLossError, KafkaError, OffsetOutOfRangeError
from exactlog.storage.catalog.catalog import CATALOG_NAME


async def archive_records(
    client: Client,
    topic: str,
    ends: Offsets,
    *,
    settings: Settings,
    url: str,
    time_ms: int | None,
    accepts_loss: bool,
    dry_run: bool,
) -> Offsets:
    """Archive and delete the records before these offsets, and return the start offsets that have changed.

    Args:
        time_ms: the time that the offsets stand for, if the user has given one.

    Raises:
        DataLossError: a group has not read some of them, or needs them for a redrive.
    """
    store = open_store(url, data_dir=await _local_data_dir(client))
    archiver = TopicArchiver(client, store, say=settings.say)
    plan = await archiver.plan(topic, ends)
    if plan is None:
        settings.say(f"Topic {topic} has no records to archive before that position.")
        await _report_older(client, ends, time_ms, settings)
        return {}

    async def require_read() -> None:
        if not accepts_loss and (losses := _not_archived((await find_losses(client, plan.ends)).certain)):
            raise DataLossError(
                f"topic {topic} was not trimmed, because groups read only the topic, and not an archive. "
                + " ".join(map(describe_loss, losses)),
                hint="Let them catch up, redrive their failed records with `exactlog group redrive`, and repeat the "
                "command. For a group that no longer reads this topic, run `exactlog group delete-offsets`. To trim "
                "anyway, add --accept-loss.",
            )

    forecast = await forecast_trim(client, topic, plan.ends)
    forecast.losses = _not_archived(forecast.losses)
    starts: Offsets = plan.ends
    if dry_run:
        await require_read()
        offsets = 0 if plan.plan is None else sum(map(len, plan.plan.offsets.values()))
        settings.say(f"Would archive up to {offsets:,} record(s) in {store.url}.")
    else:
        with step_progress(settings) as progress:
            starts, count = await archiver.move(plan, confirm=require_read, progress=progress)
        settings.say(f"Archived and verified {count:,} record(s) in {store.url}.")
        if plan.is_first:
            settings.say(
                "From now on, a query, a new stream or a new export that would omit these records fails. Give it "
                "archives=True (--archives) to read them too, or archives=False (--no-archives) to read only the topic."
            )
    if plan.held:
        settings.say(
            f"{len(plan.held)} earlier part(s) already had some of these records, which needed no second copy."
        )
    await _report_older(client, ends, time_ms, settings)
    for line in describe_forecast(forecast, archive=store.url):
        settings.say(line)
    return starts


async def _report_older(client: Client, ends: Offsets, time_ms: int | None, settings: Settings) -> None:
    """Report the records from before the time that stay. No index finds them, so this reads the rest of the topic."""
    if time_ms is None:
        return
    stable = await ends_of(client, list(ends), isolation=IsolationLevel.READ_COMMITTED)
    for name, start in ends.items():
        count = last = 0
        # A retention can be deleting the records.
        with suppress(OffsetOutOfRangeError), step_progress(settings) as progress:
            async for batches in client.consume_batches(name, start, max(start, stable[name])):
                unit = f"offsets of {name} searched for older records"
                progress(unit, batches[-1][0].next_offset - start, stable[name] - start)
                for header, batch in batches:
                    times = record_times(header, batch)
                    # In the first batch, all records up to the first newer one are archived.
                    rest = dropwhile(lambda each: each < time_ms, times) if header.base_offset < start else times
                    if older := sum(each < time_ms for each in rest):
                        count, last = count + older, header.next_offset
        if count:
            settings.say(
                f"{count:,} record(s) of {name} are older than that time, but stay, because they follow a newer one at "
                f"offset {start}. To archive them and the newer ones between them, use -p {name.partition} --to {last}."
            )


async def list_archives(
    client: Client, *, topic: str, add: Sequence[str], forget: Sequence[str], settings: Settings
) -> list[Row]:
    """Change the archives that the broker knows, and return a row for each location in each partition."""
    known = await change_archives(client, topic, add=add, forget=forget, say=settings.say)
    return [
        {
            "topic": topic,
            "partition": name.partition,
            "start_offset": each.start_offset,
            "end_offset": each.end_offset,
            "location": each.url,
            "state": "registered" if each.location_id else "unregistered" if each.offsets else "unfinished",
        }
        for name, archives in known.items()
        for each in sorted(archives, key=lambda each: each.start_offset)
    ]


def _not_archived(losses: Iterable[GroupLoss]) -> list[GroupLoss]:
    """Leave out the streams and exports, because they continue through the archive."""
    return [each for each in losses if not is_lag_report(each.group)]


async def _local_data_dir(client: Client) -> Path | None:
    """Return the broker's directory if it is on this machine, so that an archive cannot use up its disk's reserve."""
    with suppress(KafkaError, OSError):  # The user need not be allowed to see it.
        leader_id = (await client.describe_cluster()).controller_id  # Another member may be down.
        paths = (Path(each.path) for each in await client.describe_log_dirs(broker_id=leader_id))
        return next((path for path in paths if (path / CATALOG_NAME).is_file()), None)
    return None
