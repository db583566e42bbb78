"""Words the copies that no erasure by key reaches, and says until when they stay."""

from typing import Final

from exactlog.client.denials import Visibility
from exactlog.client.ports import Client
from exactlog.core.model.time_units import format_duration

_ELSEWHERE: Final = (
    "Exports, outboxes, databases and the topics that you did not name keep their copies until you delete them."
)


async def describe_remnants(client: Client, *, is_cluster: bool) -> list[str]:
    """Return a sentence for each kind of copy."""
    lines = []
    # A listing omits the topics that the user may not describe. Only a user who may describe all is shown the name `*`.
    if (await client.find_visibility({"*": None}))["*"] is Visibility.HIDDEN_OR_DELETED:
        lines.append("The topics that you may not describe were not searched for retries and dead letters.")
    retention_ms = await client.describe_broker_config("backup.retention.ms")
    if retention_ms is None:
        lines.append("If the broker has a backup, it keeps the records for backup.retention.ms after its next cut.")
    elif await _has_backup(client):
        until = "until you delete it" if int(retention_ms) < 0 else f"for {_time(retention_ms)} after its next cut"
        lines.append(f"The backup keeps the records {until} (backup.retention.ms). After a restore, erase again.")
    if is_cluster:
        hints_ms = await client.describe_broker_config("cluster.hints.ms")
        time = "cluster.hints.ms" if hints_ms is None else f"{_time(hints_ms)} (cluster.hints.ms)"
        lines.append(
            f"The cluster's replication logs keep the records for 16 MiB of further writes, and then for {time}. A "
            "member that is down keeps them until it has caught up."
        )
    return [*lines, _ELSEWHERE]


async def _has_backup(client: Client) -> bool:
    leader_id = (await client.describe_cluster()).controller_id  # Another member may be down.
    return any(each.backup is not None for each in await client.describe_log_dirs(broker_id=leader_id))


def _time(setting: str) -> str:
    return format_duration(int(setting))
