"""`exactlog topic trim --archive`: moves the records to an archive instead of only deleting them."""

from contextlib import suppress
from pathlib import Path

from exactlog.backup.archive import Offsets, TopicArchiver
from exactlog.backup.location import open_store
from exactlog.cli.progress import step_progress
from exactlog.cli.settings import Settings
from exactlog.client.deletion_forecast import forecast_trim
from exactlog.client.deletion_report import describe_forecast, describe_loss
from exactlog.client.ports import Client
from exactlog.client.unread_losses import find_losses
from exactlog.core.model.errors import DataLossError, KafkaError
from exactlog.storage.catalog.catalog import CATALOG_NAME


async def archive_records(
    client: Client, topic: str, ends: Offsets, *, settings: Settings, url: str, accepts_loss: bool, dry_run: bool
) -> Offsets:
    """Archive and delete the records before these offsets, and return the start offsets that have changed.

    Raises:
        DataLossError: a group has not read some of them, or needs them for a redrive.
    """
    store = open_store(url, data_dir=await _local_data_dir(client))
    archiver = TopicArchiver(client, store, say=settings.say)
    plan = await archiver.plan(topic, ends)
    if plan is None:
        settings.say(f"Topic {topic} has no records to archive before that position.")
        return {}

    async def require_read() -> None:
        if not accepts_loss and (losses := (await find_losses(client, plan.ends)).certain):
            raise DataLossError(
                f"topic {topic} was not trimmed, because groups read only the topic, and not an archive. "
                + " ".join(map(describe_loss, losses)),
                hint="Let them catch up, redrive their failed records with `exactlog group redrive`, and repeat the "
                "command. For a group that no longer reads this topic, run `exactlog group delete-offsets`. To trim "
                "anyway, add --accept-loss.",
            )

    forecast = await forecast_trim(client, topic, plan.ends)
    starts: Offsets = plan.ends
    if dry_run:
        await require_read()
        offsets = sum(each.end_offset - each.start_offset for each in plan.ranges)
        settings.say(f"Would archive up to {offsets:,} record(s) in {store.url}.")
    else:
        with step_progress(settings) as progress:
            starts, count = await archiver.move(plan, confirm=require_read, progress=progress)
        settings.say(f"Archived and verified {count:,} record(s) in {store.url}.")
    for line in describe_forecast(forecast, archives=True):
        settings.say(line)
    return starts


async def _local_data_dir(client: Client) -> Path | None:
    """Return the broker's directory if it is on this machine, so that an archive cannot use up its disk's reserve."""
    with suppress(KafkaError, OSError):  # The user need not be allowed to see it.
        paths = (Path(each.path) for each in await client.describe_log_dirs())
        return next((path for path in paths if (path / CATALOG_NAME).is_file()), None)
    return None
