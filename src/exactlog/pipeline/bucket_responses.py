"""Reads, uploads and lists objects with Arrow, and accepts a response only if it is whole.

A proxy in front of a bucket may respond with its own page and the status 200 or 404, or end a body early. Arrow's S3
client takes each of these for the bucket's response. A store may be unusual without being wrong, so a suspicious
response only causes another request. The functions raise `OSError` if the responses contradict each other.

A path is `bucket/key`.
"""

import io
import posixpath
import re
from typing import TYPE_CHECKING, BinaryIO, Final, cast

from exactlog.pipeline.bucket_waits import waiting_for

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer
    from pyarrow import Buffer, NativeFile
    from pyarrow.fs import FileInfo, FileSystem

_PROXY: Final = "a proxy may have responded in the bucket's place"
_FILLERS: Final = b"\xff\xfe\xfd"
"""UTF-8 has none of these bytes, so text is read with one request."""
_KEYS_PER_PAGE: Final = 1000
_DENIAL: Final = re.compile(r"ACCESS_DENIED|PERMISSION_DENIED|Permission denied|\[Authorization\w+\]")
"""How Arrow's clients for S3, Google, local disks and Azure report a missing right."""


class ParentListing:
    """What a directory's recursive listing has shown. All its subdirectories share one, so it is requested once.

    Attributes:
        filled: the paths of the subdirectories that have files. None until one subdirectory has looked empty.
    """

    filled: set[str] | None = None


def open_object(filesystem: "FileSystem", path: str, *, seekable: bool = True) -> BinaryIO:
    """Open an object for reading. Each read is a request."""
    is_s3 = filesystem.type_name == "s3"
    with waiting_for(path):
        if not (is_s3 or seekable):
            return cast("BinaryIO", _Reader(filesystem.open_input_stream(path, compression=None), path))
        try:
            file = filesystem.open_input_file(path)
        except FileNotFoundError:  # The 404 may be a proxy's.
            file = filesystem.open_input_file(path)
        if is_s3:
            _require_own_headers(filesystem, path, file)
    return cast("BinaryIO", (_S3Reader if is_s3 else _Reader)(file, path))


def upload(filesystem: "FileSystem", path: str, content: "bytes | Buffer") -> None:
    with waiting_for(path), filesystem.open_output_stream(path, compression=None) as stream:
        stream.write(content)
    require_uploaded(filesystem, path, len(content))


def require_uploaded(filesystem: "FileSystem", path: str, size_bytes: int) -> None:
    with waiting_for(path):
        found = filesystem.get_file_info(path)
    if found.size != size_bytes:
        raise OSError(f"the upload of {path} was accepted, but the bucket lacks its {size_bytes} bytes; {_PROXY}")


def file_info(filesystem: "FileSystem", path: str) -> "FileInfo":
    """Describe a path. A versioned bucket on SeaweedFS shows a directory as an empty object, so a listing decides."""
    from pyarrow.fs import FileInfo, FileType  # noqa: PLC0415  optional dependency

    info = filesystem.get_file_info(path)
    if info.size != 0 or filesystem.type_name != "s3":
        return info
    try:
        has_entries = list_s3(filesystem, path, recursive=False)
    except OSError as error:
        if is_denial(error):  # The login may only read objects.
            return info
        raise
    return FileInfo(path, FileType.Directory) if has_entries else info


def is_denial(error: Exception) -> bool:
    return _DENIAL.search(str(error)) is not None


def list_s3(
    filesystem: "FileSystem", path: str, *, recursive: bool, parent: ParentListing | None = None
) -> "list[FileInfo]":
    """List a directory, which has no entries if it is missing.

    Arrow takes a proxy's page for a last page without keys. So a listing is repeated if it has no keys, or ends where
    a page ends. A bare 404 may be a proxy's too, but some stores send it for an empty prefix.

    Args:
        parent: given if a listing of the parent has named the directory.
    """
    found = _listing(filesystem, path, recursive=recursive)
    if found is None and parent is not None and parent.filled is not None and path not in parent.filled:
        return []
    # Arrow leaves out the key that marks the directory itself.
    if len(found or ()) % _KEYS_PER_PAGE in {0, _KEYS_PER_PAGE - 1}:
        found = _listing(filesystem, path, recursive=recursive)
    if found is not None or parent is None:
        return found or []
    # A store with real directories also names the empty ones. A listing with a key proves that the bucket itself
    # responds now, but the pages may have ended just before it. So only a listing after that proof counts.
    above = posixpath.dirname(path)
    around = _listing(filesystem, above, recursive=True) or _listing(filesystem, above, recursive=False)
    if around is not None:
        below = (each.path.removeprefix(f"{above}/") for each in around if each.is_file)
        parent.filled = {f"{above}/{each.partition('/')[0]}" for each in below if "/" in each}
    found = list_s3(filesystem, path, recursive=recursive)
    if not found and (around is None or path in (parent.filled or ())):
        raise OSError(f"its listing is empty, which contradicts the listing of its parent; {_PROXY}")
    return found


def lacks_bucket(filesystem: "FileSystem", path: str) -> bool:
    from pyarrow.fs import FileType  # noqa: PLC0415  optional dependency

    try:
        return bool(filesystem.get_file_info(path.partition("/")[0]).type == FileType.NotFound)
    except OSError:  # The login may have rights only to a prefix.
        return False


def _listing(filesystem: "FileSystem", path: str, *, recursive: bool) -> "list[FileInfo] | None":
    """Return None if the response has no key, not even one that marks the directory."""
    from pyarrow.fs import FileSelector  # noqa: PLC0415  optional dependency

    try:
        found = list(filesystem.get_file_info(FileSelector(path, recursive=recursive)))
    except OSError as error:
        if isinstance(error, FileNotFoundError) or "NO_SUCH_BUCKET" in str(error):
            return None
        if "RESOURCE_NOT_FOUND" not in str(error):
            raise
        if lacks_bucket(filesystem, path):
            raise OSError(f"even the bucket itself gets the status 404; {_PROXY}") from error
        return None
    return found if found or "/" in path else None  # Arrow raises no error for a whole bucket without keys.


def _require_own_headers(filesystem: "FileSystem", path: str, file: "NativeFile") -> None:
    """Compare the size with the listing if the headers look like a page's. Arrow reads only as much as they state."""
    headers = file.metadata()
    if headers.get("ETag") and not headers.get("Content-Type", b"").startswith(b"text/html"):
        return
    try:
        listed = _listing(filesystem, posixpath.dirname(path), recursive=False) or []
    except OSError as error:
        if is_denial(error):  # The login may only read objects.
            return
        raise
    if not any(each.path == path and each.size == file.size() for each in listed):
        raise OSError(f"the bucket lists no such object of {file.size()} bytes; {_PROXY}")


class _Reader(io.RawIOBase):
    """Keeps its own position, because a seek in Google's client is a request, which fails at the object's end."""

    def __init__(self, file: "NativeFile", path: str) -> None:
        self._file = file
        self._path = path
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return bool(self._file.seekable())

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        if whence != io.SEEK_SET:
            offset += self._position if whence == io.SEEK_CUR else self._file.size()
        self._position = offset
        return offset

    def readall(self) -> bytes:
        return self.read(self._file.size() - self._position) or b""

    def readinto(self, buffer: "WriteableBuffer") -> int:
        wanted = memoryview(buffer)
        if self.seekable():
            wanted = wanted[: max(0, self._file.size() - self._position)]
        count = self._fill(wanted) if wanted else 0
        self._position += count
        return count

    def close(self) -> None:
        self._file.close()
        super().close()

    def _fill(self, buffer: memoryview) -> int:
        with waiting_for(self._path):
            if self.seekable() and self._file.tell() != self._position:
                self._file.seek(self._position)
            return int(self._file.readinto(buffer))


class _S3Reader(_Reader):
    """Notices a short response, after which Arrow reports the full size and leaves the rest of the buffer as it was.

    The buffer's last byte is set to a filler first. If it changes, the response was whole. If not, the object may have
    that very byte there, so the read is repeated with another filler.
    """

    def _fill(self, buffer: memoryview) -> int:
        for filler in _FILLERS:
            buffer[-1] = filler
            try:
                if super()._fill(buffer) == len(buffer) and buffer[-1] != filler:
                    return len(buffer)
            except OSError as error:
                if "Failed to flush response stream" not in str(error):  # The response is longer than the buffer.
                    raise
        raise OSError(f"the response does not have the {len(buffer)} bytes that were requested; {_PROXY}")
