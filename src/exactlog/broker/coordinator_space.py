"""Keeps the coordinators' logs small while the disk is nearly full.

Offset commits and transactions may use the disk reserve. Their logs normally free old records a segment at a time, and
a minute late, but the smallest reserve is only one such segment. Commits would use it up, and then a trim would fail
too. So on a nearly full disk, each rewrite of a log starts a segment, and the older files are deleted without delay.
"""

from typing import Final

from exactlog.broker.services import BrokerServices

_SWEEP_MS: Final = 100


def free_coordinator_logs(services: BrokerServices) -> None:
    """Notify the coordinators whether the disk is nearly full, and delete their old files for as long as it is."""
    is_tight = services.disk_reserve.is_tight
    for coordinator in (services.groups, services.transactions):
        for runner in coordinator.runners():
            runner.is_disk_tight = is_tight
            if is_tight:
                runner.partition.sweep_removed(now_ms=services.clock.now_ms(), is_urgent=True)
    if is_tight:
        services.timers.set(free_coordinator_logs, _SWEEP_MS, lambda: free_coordinator_logs(services))
