"""`cluster/member.json`: which cluster a data directory belongs to, and the member's durable protocol state."""

from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from exactlog.core.model.errors import DamageError
from exactlog.storage.fs.atomic_write import replace
from exactlog.storage.fs.directory_lock import MEMBER_FILE
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.type_preparation import prepared

CLUSTER_DIRECTORY, _, _NAME = MEMBER_FILE.partition("/")
SNAPSHOTS: Final = f"{CLUSTER_DIRECTORY}/snapshots"
"""Where older releases kept hard links while they sent a copy."""
MANIFEST_FORMAT: Final = 2
"""A directory gets this format with its first manifest. Older releases would not update that, so they reject it."""


class MemberFile(Struct, frozen=True, kw_only=True):
    """The content of the file.

    Attributes:
        inode: the inode number of `cluster/`. It reveals a copy or a restored backup, which must not pass for the
            directory that the in-sync set names.
        epoch: the highest epoch accepted.
        settled: every entry up to this one is applied and synced. 0 means that the directory has no usable data.
        is_detaching: whether `cluster detach` has begun to change the directory.
        unfinished: `repair` or `copy` while some files differ from the manifest, and otherwise empty.
        lead_from: the member must not lead before it has this entry.
    """

    format: int = 1
    cluster_name: str
    history: str
    node_id: int
    directory_id: str
    inode: int = 0
    epoch: int = 0
    settled: int = 0
    is_detaching: bool = False
    unfinished: str = ""
    lead_from: int = 0


def inode_of(root: str) -> int:
    """Return the number that `MemberFile.inode` is compared with."""
    return Path(root, CLUSTER_DIRECTORY).stat().st_ino


def read_member_file(filesystem: Filesystem, root: str) -> MemberFile | None:
    """Return a directory's member file, or None if it is not a member's directory.

    Raises:
        DamageError: the file is corrupt, or has another format version.
    """
    path = f"{root}/{MEMBER_FILE}"
    try:
        found = msgspec.json.decode(filesystem.read_file(path), type=prepared(MemberFile))
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        hint = "Run `exactlog cluster join --replace --discard` on this directory to get a new copy."
        raise DamageError(f"{path} is corrupt: {error}", hint=hint) from error
    if not 1 <= found.format <= MANIFEST_FORMAT:
        raise DamageError(
            f"{path} has format {found.format}, but only 1 to {MANIFEST_FORMAT} are supported",
            hint="Open it with the version of exactlog that wrote it.",
        )
    return found


def write_member_file(filesystem: Filesystem, root: str, member: MemberFile) -> None:
    """Replace the member file atomically and durably."""
    replace(filesystem, f"{root}/{CLUSTER_DIRECTORY}", _NAME, msgspec.json.encode(member) + b"\n", durable=True)
