"""Parses the URL of a backup and opens its store."""

import os
import re
from pathlib import Path
from typing import TypeAlias

from exactlog.backup.directory_store import DirectoryStore
from exactlog.backup.errors import BackupUrlError
from exactlog.backup.object_store import ObjectStore
from exactlog.clouds.addresses import BucketAddress, is_bucket_url, parse_address
from exactlog.core.backup.backup_format import LABEL_NAME
from exactlog.core.model.errors import ConfigError
from exactlog.extras import install_hint

Location: TypeAlias = str | os.PathLike[str]
"""A directory, `file:///DIRECTORY` or an `s3://`, `gs://`, `abfss://` or `az://` URL."""


def open_store(location: Location, *, data_dir: Path | None = None) -> ObjectStore:
    """Return the store at a location, without reading or writing anything.

    Args:
        data_dir: the directory that is backed up or restored, which must be apart from the backup.

    Raises:
        BackupUrlError: the location is invalid, or a setting or package for it is missing.
    """
    try:
        root = parse_address(os.fspath(location))
        if isinstance(root, BucketAddress):
            return _open_bucket(root)
    except ConfigError as error:
        raise BackupUrlError(f"cannot use the backup's location: {error}", hint=error.hint) from error
    if root.is_file():
        raise BackupUrlError(
            f"{root} is a file, not the directory of a backup", hint="Give a directory or s3://BUCKET/PREFIX."
        )
    if data_dir is not None:
        first, second = root.resolve(), data_dir.resolve()
        if first.is_relative_to(second) or second.is_relative_to(first):
            raise BackupUrlError(
                f"the backup {root} and the data directory {data_dir} overlap",
                hint="Keep the backup in a directory of its own, preferably on another disk.",
            )
    return DirectoryStore(root, data_dir=data_dir)


def is_backup(location: str) -> bool:
    """Return whether a location is a bucket or a directory that holds a backup."""
    return is_bucket_url(location) or Path(location, LABEL_NAME).exists()


def _open_bucket(address: BucketAddress) -> ObjectStore:
    if re.search(r"[?#\x00-\x1f]", address.path):
        raise ConfigError("the prefix has a ?, a # or a control character", hint="Put settings in the environment.")
    try:
        from exactlog.backup.bucket_store import BucketStore  # noqa: PLC0415  obstore is optional
    except ModuleNotFoundError as error:
        raise ConfigError(f"a bucket needs the package {error.name}", hint=install_hint("backup")) from error
    return BucketStore(address)
