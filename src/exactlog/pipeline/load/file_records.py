"""The records of loaded files, and the decision to load, skip or reject a file.

A file has two records, each the offset metadata of a group. The record of its address lists the contents that were
loaded from there, and decides whether the file is loaded. The record of its base name and bytes says where such a file
was loaded from. A file that finds another address there may have moved, or may be new with the same rows, and only the
user knows which. Earlier releases kept records for each name, which are still read.
docs/formats/spark_sink_state.md describes them all.
"""

import hashlib
import json
import posixpath
from base64 import urlsafe_b64encode
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.group.load_records import LOAD_PREFIX
from exactlog.core.model.errors import DamageError
from exactlog.pipeline.load.fingerprints import Fingerprints
from exactlog.pipeline.write.batch_record import INPUTS_MAX, METADATA_LENGTH_MAX, InputChangedError
from exactlog.type_preparation import prepared

FOLDERS_MAX: Final = 8
"""The number of directories above a file whose hashes 0.3.0 recorded."""
_FOLDER_HASH_LENGTH: Final = 4
_FORMAT_VERSION: Final = 1


class FileIdentity(Struct, frozen=True):
    """The ways in which an earlier load may have known a file.

    Attributes:
        address: its absolute path or URL, without `.gz`.
        name: its path below the load's argument.
        folders: the names of the directories above it, from the root down.
        aliases: its names in loads from other directory levels.
        shared_aliases: those aliases that are the names of other files of this load.
        former_addresses: the addresses that it had, if a link on the way to it was once a directory.
    """

    address: str
    name: str
    folders: Sequence[str] = ()
    aliases: frozenset[str] = frozenset()
    shared_aliases: frozenset[str] = frozenset()
    former_addresses: Sequence[str] = ()


class Loaded(Struct, frozen=True, omit_defaults=True):
    """One load of a file.

    Attributes:
        contents: the fingerprint of its bytes and of the options.
        address: None if the record had no room for it, or 0.3.0 loaded the file.
        is_empty: whether it had no rows.
        data: the fingerprint of its bytes alone. None if the record had no room for it, or is older than 0.5.0.
        ends: for each partition that may have its rows, an offset after them. Only the record of the address has it.
    """

    contents: str
    address: str | None = None
    is_empty: bool = msgspec.field(default=False, name="empty")
    data: str | None = None
    ends: dict[int, int] | None = None

    def covers(self, file: Fingerprints) -> bool:
        """Return whether this load has written a file's rows. Other options may find rows where it found none."""
        return self.contents == file.contents if self.is_empty else file.matches(self.contents, self.data)


class History(Struct, frozen=True):
    """The earlier loads that concern a file, oldest first: from its address, and under its base name from other ones.

    Attributes:
        former_address: the address whose record is `here`, if the file seems to have moved behind a link.
    """

    here: list[Loaded]
    elsewhere: list[Loaded] = []
    former_address: str | None = None


class Decision(Struct, frozen=True):
    """What a load does with a file.

    Attributes:
        at_address: the new record of its address.
    """

    is_skipped: bool
    at_address: list[Loaded]
    warning: str | None = None


class _Metadata(Struct, frozen=True):
    v: int
    files: list[Loaded]


def address_group(topic: str, address: str) -> str:
    return f"{LOAD_PREFIX}{topic}-path-{_digest(address).hex()[:16]}"


def name_group(topic: str, name: str) -> str:
    return f"{LOAD_PREFIX}{topic}-name-{_digest(name).hex()[:16]}"


def namesake_group(topic: str, address: str, hashes: Fingerprints) -> str:
    """Return the group that records where a file with this base name and these bytes was loaded from."""
    return name_group(topic, f"{posixpath.basename(address)}//{hashes.data}")


def namesake_groups(topic: str, address: str, hashes: Fingerprints) -> list[str]:
    """Return `namesake_group`, and one for a partition such as `day=1`, which equal files of others do not replace."""
    *folders, base_name = address.split("/")
    partition = "/".join(reversed(list(takewhile(lambda folder: "=" in folder[1:], reversed(folders)))))
    own = [name_group(topic, f"{partition}/{base_name}//{hashes.data}")] if partition else []
    return [namesake_group(topic, address, hashes), *own]


def is_in_other_partition(file: FileIdentity, loaded: Loaded) -> bool:
    """Return whether a directory gives the file's rows a field with another value, so that they cannot be repeats."""
    theirs = dict(folder.split("=", 1) for folder in (loaded.address or "").split("/")[:-1] if "=" in folder[1:])
    ours = dict(folder.split("=", 1) for folder in file.name.split("/")[:-1] if "=" in folder[1:])
    return any(theirs.get(field, value) != value for field, value in ours.items())


def legacy_group(topic: str, name: str) -> str:
    return f"{LOAD_PREFIX}{topic}-{_digest(name).hex()[:16]}"


def encode_loads(loads: Sequence[Loaded], *, is_of_address: bool = False) -> str:
    """Encode the newest loads as ASCII. If they are too long, the oldest lose what their record needs least."""
    files = list(loads[-INPUTS_MAX:])
    excess = len(_encoded(files)) - METADATA_LENGTH_MAX
    for field in ("address", "ends", "data") if is_of_address else ("data", "address"):
        for index, loaded in enumerate(files):
            if excess > 0:
                files[index] = replace(loaded, **{field: None})
                excess -= len(_encoded([loaded])) - len(_encoded([files[index]]))
    return _encoded(files)


def decode_loads(metadata: str, *, group_id: str) -> list[Loaded]:
    """Decode a record. A reset of the group's offsets leaves an empty one. Raises `DamageError`."""
    if not metadata:
        return []
    hint = "Use the version of exactlog that wrote it. If you delete the group, the file is loaded again."
    try:
        decoded = msgspec.convert(json.loads(metadata), prepared(_Metadata), str_keys=True)
    except ValueError as error:
        raise DamageError(f"the load record in group {group_id} is malformed: {error}", hint=hint) from error
    if decoded.v != _FORMAT_VERSION:
        raise DamageError(f"the load record in group {group_id} has the unknown format {decoded.v}", hint=hint)
    return decoded.files


def link_target(loads: Sequence[Loaded], address: str) -> str | None:
    """Return the first address to which a link has led from this one, according to this one's record."""
    return loads[-1].address if loads and loads[-1].address != address else None


def legacy_history(
    file: FileIdentity, hashes_of_file: Fingerprints, records: Mapping[str, Sequence[str]], *, by_path: bool
) -> History:
    """Classify what earlier releases recorded under the file's names: fingerprints, with folder hashes after an `@`."""
    nearest_first = file.folders[::-1][:FOLDERS_MAX]
    own_hashes = "".join(urlsafe_b64encode(_digest(each)).decode()[:_FOLDER_HASH_LENGTH] for each in nearest_first)
    hashes_in_name = own_hashes[: file.name.count("/") * _FOLDER_HASH_LENGTH]
    history = History([])
    for name, inputs in records.items():
        for earlier, has_hashes, hashes in (each.partition("@") for each in inputs):
            if has_hashes and hashes == own_hashes:
                history.here.append(Loaded(earlier))
            elif name in file.shared_aliases:
                continue
            elif not has_hashes:
                # The oldest records know no directory, so they stand for any address, as they always have.
                if hashes_of_file.matches(earlier) or (name == file.name and not by_path):
                    history.here.append(Loaded(earlier))
            elif hashes.startswith(hashes_in_name):
                history.elsewhere.append(Loaded(earlier))
    return history


def decide(
    file: Loaded, hashes: Fingerprints, history: History, *, topic: str, is_new: bool, by_path: bool, is_moved: bool
) -> Decision:
    """Decide whether a file is loaded now.

    Raises:
        InputChangedError: rows of other contents were loaded from its address, and `is_new` is not set. Or a file
            with its base name and bytes was loaded from another address, and neither `by_path` nor `is_moved` is set.
    """
    others = [each for each in history.here if not each.covers(hashes)]
    if same := [each for each in history.here if each.covers(hashes)]:
        kept = replace(same[-1], address=file.address, data=file.data)
        warning = None
        if history.former_address is not None and not kept.is_empty:
            warning = (
                f"skipped {file.address}, because it has the contents that were loaded from {history.former_address}, "
                "which now leads to it through a link, so its directory may have moved. If it is another file, load a "
                "copy of it from a new directory."
            )
        return Decision(is_skipped=True, at_address=[*others, kept], warning=warning)
    if (with_rows := [each for each in others if not each.is_empty]) and not is_new:
        difference = "contents"
        hint = "To add all its records to those loaded earlier, load this file by itself with --new."
        if with_rows[-1].data is None:
            difference = "contents or options"
            hint = f"If only the options have changed, repeat the load once with the earlier ones. Otherwise: {hint}"
        raise InputChangedError(
            f"{file.address} was already loaded into topic {topic}, with other {difference}; none of its rows were "
            "written now",
            hint=hint,
        )
    equal = [each for each in history.elsewhere if not each.is_empty and each.covers(hashes)]
    if by_path or not equal:
        return Decision(is_skipped=False, at_address=[*others, file])
    if is_moved:
        return Decision(is_skipped=True, at_address=[*others, replace(equal[-1], address=file.address, data=file.data)])
    raise InputChangedError(
        f"{file.address} has the name and the contents of {equal[-1].address or 'another file'}, which is loaded into "
        f"topic {topic}; none of its rows were written now",
        hint="If it is another file with the same rows, pass --by-path (by_path=True). If it is that file after a move "
        "or a copy of it, pass --moved (moved=True) once.",
    )


def _encoded(files: list[Loaded]) -> str:
    # Unlike msgspec, `json` accepts the surrogates of a path that is not UTF-8.
    return json.dumps(msgspec.to_builtins(_Metadata(_FORMAT_VERSION, files)), separators=(",", ":"))


def _digest(text: str) -> bytes:
    return hashlib.sha256(text.encode(errors="surrogateescape")).digest()
