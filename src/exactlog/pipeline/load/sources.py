"""Finds the files of a load in directories, patterns and buckets, and opens each as a local file."""

import glob
import gzip
import logging
import os
import posixpath
import re
import shutil
import tempfile
import zlib
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from fnmatch import fnmatchcase
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final
from urllib.parse import unquote

from msgspec import Struct
from msgspec.structs import replace
from pyarrow.fs import FileInfo, FileType

from exactlog.core.text.decoding import InputError
from exactlog.pipeline.bucket_responses import ParentListing
from exactlog.pipeline.load.file_records import FOLDERS_MAX, FileIdentity
from exactlog.pipeline.load.table_folders import TableFolders
from exactlog.pipeline.locations import Location, parse_location

_log = logging.getLogger("exactlog.pipeline")

_WILDCARD: Final = re.compile(r"[*?\[]")
_UNFINISHED: Final = re.compile(
    r"\.(part|partial|filepart|(cr|op)?download|(gs)?tmp|temp|uploading|inprogress|incomplete|_copying_)(/|$)"
    r"|\.(csv|tsv|jsonl?|ndjson|parquet|gz)\.(?![0-9]{8})[0-9a-f]{8}$",  # the random suffix of the AWS CLI
    re.IGNORECASE,
)
_DESKTOP_FILE: Final = re.compile(r"~\$.*|thumbs\.db|desktop\.ini", re.IGNORECASE)
"""Office's lock files, and the files that Windows hides."""
_GZIP_MAGIC: Final = b"\x1f\x8b"
_NULL_FOLDER: Final = "__HIVE_DEFAULT_PARTITION__"
_COPY_BYTES: Final = 8 * 1024 * 1024
_LINKS_MAX: Final = 40  # Linux follows no more in one path.


class SourceFile(Struct, frozen=True):
    """A file to load.

    Attributes:
        name: its path below the directory or the fixed part of the pattern, without `.gz`.
        is_named_alone: whether the load's only argument is this file.
    """

    location: Location
    name: str
    is_named_alone: bool = False

    def identity(self, names_in_load: Collection[str]) -> FileIdentity:
        """Return the address and the names under which loads record the file."""
        folders = self.location.path.strip("/").split("/")[:-1]
        last = self.location.name
        starts = range(max(0, len(folders) - FOLDERS_MAX), len(folders) + 1)
        names = {"/".join([*folders[start:], each]) for start in starts for each in (last, _without_gz(last))}
        aliases = frozenset(names - {self.name})
        shared = frozenset(each for each in aliases if each in names_in_load)
        address, former = self.location.url, []
        if self.location.is_local:  # A link such as `latest` names the same file as the directory that it points to.
            folder = Path(address).parent
            address = str(folder.resolve() / last)
            former = [_without_gz(str(each / last)) for each in _paths_through_links(folder)]
        return FileIdentity(_without_gz(address), self.name, folders, aliases, shared, former)

    @property
    def address_alone(self) -> str:
        """An address of only this file. It is a pattern if that keeps the columns of the file's directories."""
        if not self.folder_columns:
            return self.location.url
        root, *below = self.location.url.rsplit("/", self.name.count("/") + 1)
        path = "/".join(below)
        return f"{root}/[{path[0]}]{glob.escape(path[1:])}"

    @property
    def folder_columns(self) -> dict[str, str | None]:
        """The values that Hive and Spark keep in directory names, such as `country=DE`, and leave out of the file."""
        pairs = (folder.split("=", 1) for folder in self.name.split("/")[:-1] if "=" in folder[1:])
        return {unquote(name): None if text == _NULL_FOLDER else unquote(text) for name, text in pairs}


def find_files(addresses: Sequence[str]) -> list[SourceFile]:
    """List the files that the addresses name, each once, in the order of their paths.

    An empty directory is a day without data, so it only causes a warning. Unfinished uploads are left out, because
    they would be loaded again under their final names, unless all addresses ask for such names.

    Raises:
        InputError: an address is missing, matches none of a directory's files, or names a pipe or files of a table.
        InvalidOptionError, StorageError: an address is unsupported or cannot be read.
    """
    roots = []
    files: dict[str, Location] = {}
    tables = TableFolders()
    is_named_alone = False
    wants_unfinished = all(is_unfinished(posixpath.basename(address)) for address in addresses)
    for address in addresses:
        location = parse_location(address, what="source")
        if location.is_local:
            location = replace(location, path=posixpath.normpath(location.path))
        broken_links: set[str] = set()
        root, found = _expand(location, broken_links, tables)
        for link in sorted(broken_links):
            _log.warning("left out the link %s, because its target is missing; mount its disk, or delete it", link)
        roots.append(replace(location, path=root))
        if not found:
            hint = "Names that start with . or _ are skipped in directories and patterns."
            if not _is_empty_directory(roots[-1]):
                raise InputError(f"{address} names no file", hint=location.hint_after_retry(hint))
            _log.warning("%s has no files to load. %s", roots[-1], hint)
        is_named_alone = len(addresses) == 1 and found == [location]
        files |= {each.url: each for each in (found if wants_unfinished else _finished(found, root))}
    if len({each.is_local for each in roots}) > 1:
        raise InputError("local files and objects of a bucket cannot be loaded together", hint="Run two loads.")
    common = posixpath.commonpath([each.path for each in roots])
    return [
        SourceFile(each, _without_gz(each.path.removeprefix(common).lstrip("/")), is_named_alone)
        for each in sorted(tables.data_files(list(files.values())), key=str)
    ]


def _paths_through_links(folder: Path) -> Iterator[Path]:
    """Yield the resolved paths that a directory had, if each link on the way to it was once a directory.

    The links are replaced from the left, one at a time. The path without any link is left out.
    """
    for _ in range(_LINKS_MAX):
        link = next((each for each in (*reversed(folder.parents), folder) if each.is_symlink()), None)
        if link is None:
            return
        yield Path(os.path.normpath(folder))
        folder = link.parent / link.readlink() / folder.relative_to(link)


def is_unfinished(name: str) -> bool:
    """Return whether a relative path has a suffix that programs use until a transfer is complete."""
    return _UNFINISHED.search(name) is not None


def _finished(files: Sequence[Location], root: str) -> Iterator[Location]:
    for file in files:
        if is_unfinished(file.path.removeprefix(root)):
            _log.warning("left out %s, because its name marks an unfinished upload", file)
        else:
            yield file


@contextmanager
def open_local(location: Location) -> Iterator[BinaryIO]:
    """Open a file for several reads. An object or a gzip file is first copied or unpacked to a temporary file."""
    with ExitStack() as files:
        with location.errors("read", is_one_call=False):
            stream: BinaryIO
            if location.is_local:
                stream = files.enter_context(Path(location.path).open("rb", buffering=0))
            else:
                stream = files.enter_context(tempfile.TemporaryFile())
                _download(location, stream)
            stream.seek(0)
            if stream.read(len(_GZIP_MAGIC)) == _GZIP_MAGIC:
                packed, stream = stream, files.enter_context(tempfile.TemporaryFile())
                _unpack(packed, stream, location)
            stream.flush()
        # The readers use the descriptor, so no buffer may lie between it and the position.
        yield files.enter_context(open(stream.fileno(), "rb", buffering=0, closefd=False))


def _download(location: Location, copy: BinaryIO) -> None:
    before = location.info()
    with location.open(seekable=False) as source:
        shutil.copyfileobj(source, copy, _COPY_BYTES)
    after = location.info()
    if (after.size, after.mtime_ns) != (before.size, before.mtime_ns):
        hint = location.hint_after_retry("Load a file only when it is complete.")
        raise InputError(f"{location} was replaced while it was being read", hint=hint)
    if copy.tell() < before.size and not _is_decompressed_by_store(location):
        raise OSError(f"the download has only {copy.tell()} of its {before.size} bytes")


def _is_decompressed_by_store(location: Location) -> bool:
    """Google decompresses an object with `Content-Encoding: gzip`, and a small file is shorter than its gzip form."""
    filesystem = location.filesystem()
    if filesystem.type_name != "gcs":
        return False
    with location.waiting(), filesystem.open_input_file(location.path) as file:
        return bool(file.metadata().get("Content-Encoding") == b"gzip")


def _unpack(packed: BinaryIO, copy: BinaryIO, location: Location) -> None:
    packed.seek(0)
    try:
        with gzip.GzipFile(fileobj=packed, mode="rb") as unpacked:
            shutil.copyfileobj(unpacked, copy, _COPY_BYTES)
    except (EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise InputError(
            f"{location} is not a complete gzip file: {error}", hint="Load it again when it is complete."
        ) from error


def _expand(location: Location, broken_links: set[str], tables: TableFolders) -> tuple[str, list[Location]]:
    """Return the directory below which files are named, and the files. Add the matching broken links to the set."""
    kind = location.info().type
    if kind == FileType.NotFound and not location.is_local:  # The response may be a proxy's.
        kind = location.info().type
    if kind == FileType.File:
        if not location.is_local:  # A proxy's page makes any address look like a file, and opening it notices that.
            with location.errors("read"):
                location.open(seekable=False).close()
        return posixpath.dirname(location.path), [location]
    if kind == FileType.Unknown:
        raise InputError(f"{location} is not a regular file", hint="Write a pipe with `exactlog produce`.")
    if kind == FileType.Directory:
        return location.path, list(_matches(location, [], broken_links, tables))
    parts = location.path.split("/")
    fixed = next((index for index, part in enumerate(parts) if index and _WILDCARD.search(part)), None)
    if fixed is None:
        hint = "" if location.is_local else "In most buckets, a directory exists only while it has an object."
        raise InputError(f"{location} does not exist", hint=location.hint_after_retry(hint))
    root = replace(location, path="/".join(parts[:fixed]) or "/")
    return root.path, list(_matches(root, parts[fixed:], broken_links, tables))


def _is_empty_directory(location: Location) -> bool:
    names = (each.path.removeprefix(location.path) for each in _matches(location, [], set(), TableFolders()))
    return location.info().type == FileType.Directory and all(map(is_unfinished, names))


def _matches(
    folder: Location,
    patterns: Sequence[str],
    broken_links: set[str],
    tables: TableFolders,
    parent: ParentListing | None = None,
) -> Iterator[Location]:
    """Yield the files that match one pattern for each level, and all files in directories that match."""
    entries = folder.list_entries(parent=parent)
    tables.note_listing(folder, {entry.base_name for entry in entries})
    if tables.is_stream_checkpoint(folder):
        return
    files = _matching_entries(folder, entries, patterns, broken_links, tables)
    # A pattern such as `**/*.csv` also searches the tables beside its files. They matter only if it matches there.
    first = list(islice(files, 1)) if patterns else []
    if first or not patterns:
        tables.reject_table(folder)
    yield from first
    yield from files


def _matching_entries(
    folder: Location, entries: Sequence[FileInfo], patterns: Sequence[str], broken_links: set[str], tables: TableFolders
) -> Iterator[Location]:
    """`**` uses one listing twice, because a second one could be a proxy's page."""
    pattern, *rest = patterns or ["*"]
    if pattern == "**" and rest:
        yield from _matching_entries(folder, entries, rest, broken_links, tables)
        rest = list(patterns)
    listing = ParentListing()
    for entry in (*entries, *_broken_links(folder)):
        name = entry.base_name
        is_hidden = name.startswith((".", "_")) and name[0] != pattern[0] and (entry.is_file or "=" not in name)
        if is_hidden or _DESKTOP_FILE.fullmatch(name) or not fnmatchcase(name, pattern):
            continue
        if entry.type == FileType.Directory:
            yield from _matches(folder.child(name), rest, broken_links, tables, listing)
        elif entry.type == FileType.NotFound:
            broken_links.add(entry.path)
        elif entry.is_file and not rest:
            yield folder.child(name)


def _broken_links(folder: Location) -> list[FileInfo]:
    """List the links whose targets are missing, which Arrow omits."""
    if not folder.is_local or not Path(folder.path).is_dir():
        return []
    with folder.errors("list"), os.scandir(folder.path) as entries:
        links = [entry.path for entry in entries if entry.is_symlink()]
        return [FileInfo(link, FileType.NotFound) for link in links if not Path(link).exists()]


def _without_gz(name: str) -> str:
    return name[: -len(".gz")] if name.lower().endswith(".gz") else name
