"""The file access of pyiceberg in an export. It uses the `AWS_*` variables, and syncs local metadata files."""

import re
from collections.abc import Mapping
from functools import cached_property
from io import BufferedWriter, FileIO
from pathlib import Path
from typing import Any

from msgspec.structs import replace
from pyarrow.fs import FileSystem
from pyiceberg.io.pyarrow import PyArrowFile, PyArrowFileIO

from exactlog.pipeline.export.table.files import sync_path
from exactlog.pipeline.locations import Location, parse_location
from exactlog.s3 import S3Settings, s3_settings

_SCHEME = re.compile(r"^[a-z0-9]+:(//)?")
_PROPERTIES = {
    "endpoint": ("s3.endpoint",),
    "region": ("s3.region", "client.region"),
    "access_key": ("s3.access-key-id", "client.access-key-id"),
    "secret_key": ("s3.secret-access-key", "client.secret-access-key"),
    "session_token": ("s3.session-token", "client.session-token"),
}
"""pyiceberg's names for the attributes of `S3Settings`."""


class ExportFileIO(PyArrowFileIO):
    """A `py-io-impl`. A catalog must never point to a metadata file that a power failure can lose."""

    def __init__(self, properties: Mapping[str, Any], s3: S3Settings | None = None) -> None:
        """A task passes the driver's `s3`, because a worker may have no settings of its own."""
        super().__init__(dict(properties))
        self._given_s3 = s3
        self.fs_by_scheme = self._filesystem

    @cached_property
    def _s3(self) -> S3Settings:
        return self._given_s3 or _with_properties(s3_settings(), self.properties)

    def _filesystem(self, scheme: str, netloc: str | None = None) -> FileSystem:
        if not scheme.startswith("s3"):
            return self._initialize_fs(scheme, netloc)
        own = {name for name in self.properties if name.startswith(("s3.", "client."))}
        if not own.difference(*_PROPERTIES.values()):
            return self._s3.arrow_filesystem()
        # Only pyiceberg knows the catalog's other settings, such as a proxy.
        current = self._s3.with_current_keys()
        named = {names[0]: getattr(current, attribute) for attribute, names in _PROPERTIES.items()}
        return PyArrowFileIO(self.properties | named).fs_by_scheme(scheme, netloc)

    def new_output(self, location: str) -> PyArrowFile:
        scheme, netloc, path = self.parse_location(location, self.properties)
        if scheme != "file":
            return super().new_output(location)
        return _LocalFile(location, path, self.fs_by_scheme(scheme, netloc))


def location_of(url: str, properties: Mapping[str, Any]) -> Location:
    """Resolve a table's location with its catalog's S3 settings. Iceberg does not escape the paths in its URLs."""
    location = parse_location(url.removeprefix("file://").removeprefix("file:"), what="table's location")
    return location if location.s3 is None else replace(location, s3=_with_properties(location.s3, properties))


def url_of(location: Location) -> str:
    return f"file://{location.path}" if location.is_local else location.url


def path_of(url: str) -> str:
    """Return the `Location.path` of a file in a table's metadata, however its writer spelled the scheme."""
    return _SCHEME.sub("", url)


def _with_properties(settings: S3Settings, properties: Mapping[str, Any]) -> S3Settings:
    """Override the settings with a catalog's own. Keys and their token are replaced together."""
    given = {key: properties[name] for key, names in _PROPERTIES.items() for name in names[::-1] if name in properties}
    if "access_key" in given:
        settings = replace(settings, session_token=None, profile_credentials=None)
    return replace(settings, **given)


class _LocalFile(PyArrowFile):
    def create(self, overwrite: bool = False) -> BufferedWriter:  # noqa: FBT001, FBT002  the library's signature
        Path(self._path).parent.mkdir(parents=True, exist_ok=True)
        return _SyncedWriter(FileIO(self._path, "w" if overwrite else "x"))


class _SyncedWriter(BufferedWriter):
    def close(self) -> None:
        if not self.closed:
            path = Path(self.name)
            super().close()
            for each in (path, path.parent, path.parent.parent):
                sync_path(each)
