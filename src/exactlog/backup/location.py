"""Parses the URL of a backup and opens its store."""

import os
import re
from pathlib import Path
from typing import Final, TypeAlias
from urllib.parse import unquote

from exactlog.backup.directory_store import DirectoryStore
from exactlog.backup.errors import BackupUrlError
from exactlog.backup.object_store import ObjectStore
from exactlog.core.backup.backup_format import LABEL_NAME
from exactlog.extras import install_hint

Location: TypeAlias = str | os.PathLike[str]
"""A directory, `file:///DIRECTORY` or `s3://BUCKET/PREFIX`."""

_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*):/")
_S3_SCHEMES: Final = ("s3", "s3a")
_S3_LOCATION: Final = re.compile(r"/(?P<bucket>[A-Za-z0-9._-]+)(?P<prefix>(/[^/?#\x00-\x1f]+)*)/*")
_FORMS: Final = "Use a directory, file:///DIRECTORY or s3://BUCKET/PREFIX."


def open_store(location: Location, *, data_dir: Path | None = None) -> ObjectStore:
    """Return the store at a location, without reading or writing anything.

    Args:
        data_dir: the directory that is backed up or restored, which must be apart from the backup.

    Raises:
        BackupUrlError: the location is invalid, or a setting or package for it is missing.
    """
    text = os.fspath(location)
    scheme = _SCHEME.match(text)
    if scheme is not None and scheme[1].lower() in _S3_SCHEMES:
        return _open_bucket(text[scheme.end() :])
    root = _parse_directory(text)
    if root.is_file():
        raise BackupUrlError(f"{root} is a file, not the directory of a backup", hint=_FORMS)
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
    scheme = _SCHEME.match(location)
    return scheme[1].lower() in _S3_SCHEMES if scheme else Path(location, LABEL_NAME).exists()


def _parse_directory(text: str) -> Path:
    scheme = _SCHEME.match(text)
    if not text.strip() or "\0" in text:
        raise BackupUrlError(f"{text!r} is not the location of a backup", hint=_FORMS)
    if scheme is None:
        return Path(text).expanduser().absolute()
    if scheme[1].lower() != "file":
        raise BackupUrlError(f"a backup cannot be kept at a URL that starts with {scheme[1]}:", hint=_FORMS)
    found = re.fullmatch(r"(?://(?:localhost)?)?(/(?!/).*)", text[len("file:") :])
    if found is None:
        raise BackupUrlError(f"{text} is not an absolute file URL, which has three slashes", hint=_FORMS)
    return Path(unquote(found[1]))


def _open_bucket(rest: str) -> ObjectStore:
    found = _S3_LOCATION.fullmatch(rest)
    if found is None or {".", ".."} & set(found["prefix"].split("/")):
        raise BackupUrlError(  # without the URL, which may contain a secret
            "the URL of the backup is not of the form s3://BUCKET/PREFIX",
            hint="Put the endpoint in AWS_ENDPOINT_URL, and the keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.",
        )
    try:
        from exactlog.backup.s3_store import S3Store  # noqa: PLC0415  obstore is optional
    except ModuleNotFoundError as error:
        raise BackupUrlError(
            f"a backup in a bucket needs the package {error.name}, which is not installed",
            hint=install_hint("backup"),
        ) from error
    return S3Store(found["bucket"], found["prefix"].removeprefix("/"))
