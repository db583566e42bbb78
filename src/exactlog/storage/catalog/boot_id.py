"""Detects reboots. Unsynced writes survive a killed process, but not a power cut."""

from typing import Final

from exactlog.core.model.ids import LeaderEpoch
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.fs.sync_failure import read_boot_id

_BOOT_ID_SETTING: Final = "boot_id"
_EPOCH_SETTING: Final = "boot_leader_epoch"


def note_boot(catalog: Catalog, leader_epoch: int) -> LeaderEpoch | None:
    """Return the leader epoch of this node's first startup since the machine booted, and store it in the catalog.

    Everything written in that epoch or later is intact, synced or not. Data from earlier epochs must be checked when
    its partition is first opened. A partition may stay closed across several startups, so a flag "rebooted since the
    last startup" would not be enough.

    Args:
        leader_epoch: the epoch of this startup.

    Returns:
        None if the operating system has no boot id in /proc (macOS). Recovery then assumes a reboot.
    """
    boot_id = read_boot_id()
    if boot_id is None:
        return None
    known = catalog.get(_EPOCH_SETTING)
    if known is not None and catalog.get(_BOOT_ID_SETTING) == boot_id:
        return LeaderEpoch(int(known))
    # Store the epoch first: it is ignored until the matching boot id is stored.
    catalog.put(_EPOCH_SETTING, str(leader_epoch))
    catalog.put(_BOOT_ID_SETTING, boot_id)
    return LeaderEpoch(leader_epoch)
