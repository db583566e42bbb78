"""The `metadata` column of a snapshot. See `docs/formats/snapshot_metadata_format.md`.

version 1   {"exactlog.snapshot": 1, "shape": "…", "revision": 2, "metadata": <the writer's JSON>, "fold": […]}
version 0   the writer's JSON alone, or null
"""

from typing import Final

import msgspec
from msgspec import Struct

from exactlog.core.journal.json_text import data_of, raw_data
from exactlog.core.model.errors import DecodeError
from exactlog.type_preparation import prepared

VERSION: Final = 1
_VERSION_FIELD: Final = "exactlog.snapshot"


class SnapshotMetadata(Struct, frozen=True, kw_only=True):
    """The facts that a snapshot records with its state.

    Attributes:
        is_checked: the writer verified that the state decodes unchanged. Version 0 did not.
        shape: the shape of the state's class, or None if the class declares no fields.
        revision: the application's number for the code that computed the state, if it gave one.
        data: the writer's metadata, as JSON text.
        fold: the names of the initial state's class and of `evolve`, if they are known to have led to the state.
        unlisted: the stored names of the event classes that the writer lacked, so that `evolve` got dicts.
        automatic: the names as in `fold`, if `snapshot_every` took the snapshot and may therefore remove it.
        traits: hashes that distinguish the fold from others with the same names.
    """

    is_checked: bool = True
    shape: str | None = None
    revision: int | None = None
    data: str | None = None
    fold: tuple[str, str] | None = None
    unlisted: tuple[str, ...] = ()
    automatic: tuple[str, str] | None = None
    traits: tuple[str, ...] = ()


class _Stored(Struct, omit_defaults=True):
    version: int = msgspec.field(name=_VERSION_FIELD)
    shape: str | None = None
    revision: int | None = None
    metadata: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET
    fold: tuple[str, str] | None = None
    unlisted: tuple[str, ...] = ()
    automatic: tuple[str, str] | None = None
    traits: tuple[str, ...] = ()


def encode_snapshot_metadata(metadata: SnapshotMetadata) -> str:
    """Return the text of the column."""
    stored = _Stored(
        VERSION,
        metadata.shape,
        metadata.revision,
        raw_data(metadata.data),
        metadata.fold,
        metadata.unlisted,
        metadata.automatic,
        metadata.traits,
    )
    return msgspec.json.encode(stored).decode()


def decode_snapshot_metadata(text: str | None) -> SnapshotMetadata:
    """Parse the column. Raises `DecodeError` if it is malformed or has a newer version."""
    if text is None or not text.startswith(f'{{"{_VERSION_FIELD}":'):
        return SnapshotMetadata(is_checked=False, data=text)
    try:
        stored = msgspec.json.decode(text, type=prepared(_Stored))
    except msgspec.DecodeError as error:
        raise DecodeError(f"the metadata of a snapshot is malformed: {error}") from None
    if stored.version != VERSION:
        raise DecodeError(
            f"a snapshot has format version {stored.version}, and this release reads versions up to {VERSION}",
            hint="upgrade exactlog",
        )
    return SnapshotMetadata(
        shape=stored.shape,
        revision=stored.revision,
        data=data_of(stored.metadata),
        fold=stored.fold,
        unlisted=stored.unlisted,
        automatic=stored.automatic,
        traits=stored.traits,
    )
