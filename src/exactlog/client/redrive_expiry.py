"""Stops a redrive whose progress may have expired, because it would resend the letters of earlier redrives."""

import time
from collections.abc import Callable, Collection
from typing import Final

from exactlog.client.ports import EARLIEST, Client, IsolationLevel
from exactlog.client.redrive_plan import RedrivePlan, offsets_at
from exactlog.core.group.share.dead_letter_format import decode_dead_letter
from exactlog.core.model.errors import ConfigError
from exactlog.core.model.ids import TimestampMs, TopicPartition
from exactlog.core.protocol.messages.list_offsets import DELETED_RECORDS_END

_RETENTION_KEY: Final = "offsets.retention.minutes"
_RETENTION_MINUTES_DEFAULT: Final = 7 * 24 * 60


async def check_never_redriven(
    client: Client, plan: RedrivePlan, partitions: Collection[TopicPartition], report: Callable[[str], None]
) -> None:
    """Raise `ConfigError` if one of these partitions, which have no progress, may have had some.

    Progress is newer than the letters that it covers. So it cannot have expired unless a letter is as old as the
    broker's retention of offsets. Each partition's offset expires on its own.
    """
    # Only exactlog reports its deleted records, and it never expires a redrive's progress.
    deleted = await client.list_offsets(dict.fromkeys(partitions, TimestampMs(DELETED_RECORDS_END)))
    if all(each.offset is not None for each in deleted.values()):
        return
    starts = await offsets_at(client, partitions, EARLIEST)
    setting = await client.describe_broker_config(_RETENTION_KEY)
    if setting is None:
        report(
            "the redrive assumes that the broker keeps its progress for seven days, because it cannot read "
            f"{_RETENTION_KEY}: the user needs describe-configs on the cluster"
        )
    minutes = int(setting or _RETENTION_MINUTES_DEFAULT)
    limit_ms = (time.time() - 60 * minutes) * 1000
    async for at, records in client.consume_lists(starts, ends=plan.ends, isolation=IsolationLevel.READ_COMMITTED):
        for record in records:
            letter = decode_dead_letter(record) if record.timestamp_ms <= limit_ms else None
            if letter is not None and letter.group_id == plan.group_id:
                raise ConfigError(
                    f"the letter at offset {record.offset} of {at} may have been resent already, because it is older "
                    f"than the time for which this broker keeps a redrive's progress ({_RETENTION_KEY}={minutes})",
                    hint="Pass the time of the last redrive, as in --from @2030-01-31T09:00:00Z. If this is the "
                    "group's first redrive, pass --from start.",
                )
