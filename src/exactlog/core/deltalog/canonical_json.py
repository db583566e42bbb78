"""The canonical JSON encoding of commit and checkpoint files, and its checksum.

Each file ("document") is a UTF-8 JSON object followed by a newline. Its `crc` key holds the CRC-32C of the canonical
form without `crc`. The canonical form has the known keys in the order of the format's specification, then the unknown
keys in file order. It has no spaces, writes integers as plain digits, escapes only what JSON requires, and ends with
one newline, which the CRC covers. exactlog always writes this form. A hand-edited file may differ from it only in
whitespace and in the order of known keys.

A `JsonObject` holds known keys as fields and all others in `unknown`, so that keys from a newer release survive a
rewrite by an older one. Files without unknown keys, the common case, are encoded and decoded without building a dict.
"""

import re
from collections.abc import Mapping
from typing import Annotated, ClassVar, Final

import msgspec
from crc32c import crc32c
from msgspec import UNSET, UnsetType

from exactlog.core.model.errors import DamageError
from exactlog.type_preparation import prepared

# A placeholder key that holds the unknown keys during encoding and decoding. It is never written to disk.
_UNKNOWN_KEY: Final = "*unknown*"
_UNKNOWN_MARK: Final = b'"*unknown*":'
_TOKEN: Final = re.compile(rb'"(?:[^"\\]|\\.)*"|[\[\]{}:,]|[^\s"\[\]{}:,]+')

Crc = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{8}\Z")]
"""A CRC-32C as text: 8 lower-case hexadecimal digits."""
NO_CRC: Final = "00000000"
"""The CRC-32C of zero bytes."""


class JsonObject(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An object within a document: known keys as fields, all others in `unknown`.

    `nested` names the fields that hold such objects in turn, one or an array of them.
    """

    nested: ClassVar[Mapping[str, type[JsonObject]]] = {}

    unknown: dict[str, object] | UnsetType = msgspec.field(default=UNSET, name=_UNKNOWN_KEY)


_encode: Final = msgspec.json.Encoder().encode
_decode_untyped: Final = msgspec.json.Decoder().decode


def print_crc(crc: int) -> str:
    """Format a CRC-32C as 8 lower-case hexadecimal digits."""
    return f"{crc:08x}"


def compute_crc(value: JsonObject) -> int:
    """Compute the CRC-32C of an object's canonical form, including the trailing newline."""
    return _crc_of_line(_encode_body(value))


def encode_document(value: JsonObject) -> bytes:
    """Encode an object in canonical form, including `crc`."""
    body = _encode_body(value)
    crc = _crc_of_line(body)
    if value.unknown is UNSET:
        return b'%s,"crc":"%08x"}\n' % (body[:-1], crc)
    # Top-level unknown keys follow `crc`.
    flat = _inline_unknown(msgspec.to_builtins(value), type(value), crc=print_crc(crc))
    return _encode(flat) + b"\n"


def decode_document[Document: JsonObject](
    document: bytes, decoder: msgspec.json.Decoder[Document], layout: type[Document], *, path_hint: str
) -> Document:
    """Decode a document and verify its checksum.

    Args:
        document: the whole file.
        decoder: a reusable typed decoder for `layout`.
        layout: the type to decode.
        path_hint: the name to use in error messages.

    Raises:
        DamageError: the document is empty, truncated or not JSON, has wrong types, or does not match its `crc`.
    """
    try:
        value = decoder.decode(document)
        if encode_document(value) == document:
            return value
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        pass  # the slow path reports the error
    try:
        return _decode_non_canonical(document, layout, path_hint=path_hint)
    except RecursionError as error:
        raise DamageError(f"{path_hint}: nested too deeply") from error


def _decode_non_canonical[Document: JsonObject](document: bytes, layout: type[Document], *, path_hint: str) -> Document:
    if not document:
        raise DamageError(f"{path_hint}: the file is empty")
    try:
        found = _decode_untyped(document)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DamageError(f"{path_hint}: not valid JSON ({error})") from error
    if not isinstance(found, dict):
        raise DamageError(f"{path_hint}: not a JSON object")
    if not document.endswith(b"\n"):
        raise DamageError(f"{path_hint}: truncated, the final newline is missing")
    if "crc" not in found:
        raise DamageError(f"{path_hint}: the crc key is missing")
    stated_crc = found.pop("crc")
    try:
        value = msgspec.convert(_extract_unknown(found, layout), prepared(layout))
    except msgspec.ValidationError as error:
        raise DamageError(f"{path_hint}: {error}") from error
    crc = print_crc(compute_crc(value))
    if stated_crc != crc:
        raise DamageError(f"{path_hint}: the stored crc is {stated_crc!r}, but the content has crc {crc!r}")
    if sorted(_TOKEN.findall(document)) != sorted(_TOKEN.findall(encode_document(value))):
        raise DamageError(f"{path_hint}: a key is duplicated, or a value is not in canonical form")
    return value


def _encode_body(value: JsonObject) -> bytes:
    body = _encode(value)
    # A string that happens to contain the placeholder only costs time, because the slow path is always correct.
    return _encode(_inline_unknown(msgspec.to_builtins(value), type(value))) if _UNKNOWN_MARK in body else body


def _crc_of_line(body: bytes) -> int:
    return crc32c(b"\n", crc32c(body))


def _inline_unknown(found: object, layout: type[JsonObject], *, crc: str | None = None) -> object:
    """Move unknown keys out of the placeholder, to after the object's known keys and `crc`."""
    if isinstance(found, list | tuple):
        return [_inline_unknown(item, layout) for item in found]
    assert isinstance(found, dict)
    nested = layout.nested
    flat = {
        key: _inline_unknown(value, nested[key]) if key in nested else value
        for key, value in found.items()
        if key != _UNKNOWN_KEY
    }
    if crc is not None:
        flat["crc"] = crc
    return flat | found.get(_UNKNOWN_KEY, {})


def _extract_unknown(found: object, layout: type[JsonObject]) -> object:
    """Move unknown keys into the placeholder, recursively. Values of the wrong type are left for validation."""
    if isinstance(found, list):
        return [_extract_unknown(item, layout) for item in found]
    if not isinstance(found, dict):
        return found
    nested = layout.nested
    known = [name for name in layout.__struct_encode_fields__ if name != _UNKNOWN_KEY]
    extracted: dict[str, object] = {
        name: _extract_unknown(found[name], nested[name]) if name in nested else found[name]
        for name in known
        if name in found
    }
    unknown = {key: value for key, value in found.items() if key not in extracted}
    if unknown:
        extracted[_UNKNOWN_KEY] = unknown
    return extracted
