"""The errors of backups and restores. A corrupt or incomplete backup raises `DamageError`."""

from exactlog.core.model.errors import ConfigError, ExactlogError, UnavailableError


class BackupUrlError(ConfigError):
    """The URL does not name a location that can hold a backup, or the settings for reaching it are missing."""

    code = "invalid-url"


class BackupUnavailableError(UnavailableError):
    """The directory or bucket of a backup cannot be read or written."""

    code = "backup-unavailable"


class MissingBucketError(BackupUnavailableError):
    """The server has responded that the bucket does not exist."""


class BackupConflictError(ExactlogError):
    """The location holds other files, or a backup that another data directory writes. Nothing was changed."""

    code = "backup-conflict"


class DirectoryNotEmptyError(ExactlogError):
    """A restore needs an empty directory. Nothing was changed."""

    code = "directory-not-empty"
