"""Names the groups that have long been idle, which stay until the user deletes them."""

from collections.abc import Iterable, Sequence
from typing import Final

from exactlog.client.groups import GroupListing
from exactlog.core.group.activity import LONG_IDLE_MS

DELETION_HINT: Final = (
    "If a group's program will never run again, run `exactlog group delete GROUP`. The broker's "
    "offsets.retention.minutes deletes throwaway groups automatically."
)
NAMED_GROUPS_MAX: Final = 100

_DAY_MS: Final = 86_400_000


def long_idle(groups: Iterable[GroupListing]) -> list[str]:
    """Return each long idle group with its idle time, the longest idle first."""
    idle = sorted((each for each in groups if each.kept_idle_ms >= LONG_IDLE_MS), key=lambda each: -each.kept_idle_ms)
    return [f"{each.group_id} ({each.kept_idle_ms // _DAY_MS:,} days)" for each in idle]


def name_groups(names: Sequence[str]) -> str:
    """Join the first names, and count the others."""
    rest = f" and {len(names) - NAMED_GROUPS_MAX:,} more" if len(names) > NAMED_GROUPS_MAX else ""
    return ", ".join(names[:NAMED_GROUPS_MAX]) + rest
