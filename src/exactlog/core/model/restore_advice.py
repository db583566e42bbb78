"""The hints for corruption that needs a backup. None advises copying a file, because the backup's file is older."""

from typing import Final

REPAIR_FROM_BACKUP: Final = (
    "restore a backup into a spare directory, stop the broker, and run `exactlog log repair DATA_DIR --from SPARE`, "
    "which keeps newer records"
)
RESTORE_WHOLE_BACKUP: Final = (
    "restore a whole backup into a new directory and serve that; keep this directory, from which `exactlog log read` "
    "can save newer records, and copy no files between the two"
)
