"""Backups to a directory or a bucket, and restores. See docs/backup.md.

A running broker backs itself up if `backup.url` is set. These functions need no broker, except for `erase_keys`,
which removes records from topics and their archives.
"""

from typing import TYPE_CHECKING

from exactlog.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from exactlog.backup.errors import (
        BackupConflictError,
        BackupUnavailableError,
        BackupUrlError,
        DirectoryNotEmptyError,
    )
    from exactlog.backup.key_erasure import ErasedRecords, ErasureReport, erase_keys
    from exactlog.backup.listing import list_cuts
    from exactlog.backup.offline import create_backup
    from exactlog.backup.reader import CutSummary
    from exactlog.backup.restore import restore_backup
    from exactlog.backup.verify import VerifiedBackup, verify_backup

__all__ = [
    "BackupConflictError",
    "BackupUnavailableError",
    "BackupUrlError",
    "CutSummary",
    "DirectoryNotEmptyError",
    "ErasedRecords",
    "ErasureReport",
    "VerifiedBackup",
    "create_backup",
    "erase_keys",
    "list_cuts",
    "restore_backup",
    "verify_backup",
]

_NAMES_BY_MODULE = {
    "exactlog.backup.errors": [
        "BackupConflictError",
        "BackupUnavailableError",
        "BackupUrlError",
        "DirectoryNotEmptyError",
    ],
    "exactlog.backup.listing": ["list_cuts"],
    "exactlog.backup.key_erasure": ["ErasedRecords", "ErasureReport", "erase_keys"],
    "exactlog.backup.offline": ["create_backup"],
    "exactlog.backup.reader": ["CutSummary"],
    "exactlog.backup.restore": ["restore_backup"],
    "exactlog.backup.verify": ["VerifiedBackup", "verify_backup"],
}
__getattr__, __dir__ = lazy_exports(globals(), _NAMES_BY_MODULE)
