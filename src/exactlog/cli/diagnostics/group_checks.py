"""The `doctor` check of consumer groups."""

from typing import Final

from exactlog.cli.diagnostics.findings import Finding, warn
from exactlog.client.ports import Client
from exactlog.core.group.activity import LONG_IDLE_MS
from exactlog.core.model.errors import ExactlogError

_DAY_MS: Final = 86_400_000
_LISTED_MAX: Final = 100


async def check_idle_groups(client: Client) -> list[Finding]:
    """List the groups whose offsets never expire and that have long been idle, the oldest first."""
    try:
        groups = await client.list_groups()
    except ExactlogError as error:
        hint = error.hint or "Check the broker's log."
        return [warn("idle groups", str(error), why="the consumer groups were not checked", hint=hint)]
    days = {each.group_id: each.kept_idle_ms // _DAY_MS for each in groups if each.kept_idle_ms >= LONG_IDLE_MS}
    if not days:
        return []
    listed = [f"{name} ({days[name]:,} days)" for name in sorted(days, key=lambda name: -days[name])]
    if len(listed) > _LISTED_MAX:
        listed[_LISTED_MAX:] = [f"and {len(listed) - _LISTED_MAX:,} more"]
    why = "offsets that were committed in a transaction never expire, so they use memory and lengthen each startup"
    hint = "If a group's program will never run again, run `exactlog group delete GROUP`."
    return [warn("idle groups", f"no member and no commit in {', '.join(listed)}", why=why, hint=hint)]
