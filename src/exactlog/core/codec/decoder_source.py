"""Generates the Python source of the decoder for one version of one message.

The output resembles a hand-written decoder. Consecutive fixed-size values are unpacked in one call, together with the
length or count that follows them. Structures and varints of one or two bytes are decoded inline. Every length is
checked against the remaining bytes before anything is allocated. With `entries_max`, the counts of all arrays and
tagged fields are also subtracted from one budget before their entries are read.

The generator tracks the read position as a variable plus a constant. The generated code therefore updates `offset` only
where branches merge and before a loop.
"""

import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, lru_cache
from typing import Any, Final
from uuid import UUID

from exactlog.core.codec.message_schema import (
    ArrayOf,
    FieldSchema,
    Message,
    Structure,
    StructureOf,
    WireType,
    fields_of,
    holds_records,
)
from exactlog.core.codec.source_writer import SourceWriter, array_layout
from exactlog.core.codec.varint import continue_uvarint, skip_tagged_fields
from exactlog.core.codec.wire_types import STRING_BYTES_MAX, Buffer, Fixed, Sized
from exactlog.core.model.errors import DecodeError, RequestLimitError
from exactlog.core.model.limits import UUIDS_CACHED_MAX

_RESERVED: Final = (
    "buffer",
    "offset",
    "limit",
    "view",
    "len",
    "range",
    "tuple",
    "bytes",
    "memoryview",
    "type",
    "entries",
)


def write_decoder(
    message: type[Message], version: int, *, from_view: bool, entries_max: int | None = None
) -> tuple[str, dict[str, object]]:
    """Return the source of `decode(buffer, offset) -> (message, end offset)` and the globals that it needs.

    Args:
        message: the message class.
        version: the API version.
        from_view: whether the buffer is a memoryview, whose slices must be copied before they are decoded as text.
        entries_max: the array entries and tagged fields that a message may have in total, or None for no limit.
            A third argument of `decode` overrides the number.
    """
    writer = _DecoderWriter(message, version, from_view=from_view, entries_max=entries_max)
    writer.write(message)
    return writer.source, writer.namespace


def bad_size(where: str, size: int, left: int) -> DecodeError:
    """Build the error for a length or count that is null, negative or larger than the remaining bytes allow."""
    if size == -1:
        return DecodeError(f"{where} is null")
    if size < 0:
        return DecodeError(f"{where} has the invalid size {size}")
    return DecodeError(f"{where} declares a size of {size}, but {left} bytes remain")


@lru_cache(maxsize=UUIDS_CACHED_MAX)
def decode_uuid(encoded: bytes) -> UUID:
    """Decode a UUID. This is cached, because it costs more than the rest of a message and topic ids repeat."""
    return UUID(bytes=encoded)


class _DecoderWriter(SourceWriter):
    def __init__(self, message: type[Message], version: int, *, from_view: bool, entries_max: int | None) -> None:
        super().__init__(message, version, reserved=_RESERVED)
        self._from_view = from_view
        self._entries_max = entries_max
        # Consecutive fixed-size values. They are unpacked together when the first of them is needed.
        self._run: list[tuple[Fixed, str]] = []
        # The read position is the value of the variable named by `_base`, plus `_ahead` bytes.
        self._base = "offset"
        self._ahead = 0
        self.constant("_DecodeError", DecodeError)
        self.constant("_bad_size", bad_size)
        self.constant("_continue_uvarint", continue_uvarint)

    def write(self, message: type[Message]) -> None:
        self.constant("_StructError", struct.error)
        limit = "" if self._entries_max is None else f", entries={self._entries_max}"
        with self.block(f"def decode(buffer, offset=0{limit}):"):
            if not self._from_view:
                with self.block("if type(buffer) is memoryview:"):
                    self.line(f"return _decode_view(buffer, offset{limit and ', entries'})")
            with self.block("try:"):
                self.line("limit = len(buffer)")
                if holds_records(message):
                    self.line("view = buffer" if self._from_view else "view = memoryview(buffer)")
                decoded = self._structure(message, "")
                self.line(f"return {decoded}, {self._position}")
            with self.block("except (_StructError, IndexError) as error:"):
                self._raise(" is truncated", cause="error")
            with self.block("except OverflowError as error:"):
                self._raise(" has a varint longer than 32 bits", cause="error")
            with self.block("except UnicodeDecodeError as error:"):
                self._raise(" holds text that is not UTF-8", cause="error")

    # --- structures -------------------------------------------------------------------------------------------

    def _structure(self, structure: type[Structure], path: str) -> str:
        """Emit code that reads all fields, and return the expression that constructs the structure."""
        arguments = []
        tagged: dict[str, FieldSchema] = {}
        for field in fields_of(structure):
            if self.version not in field.versions:
                continue
            variable = self.variable(field.name)
            arguments.append(f"{field.name}={variable}")
            if self.is_tagged(field):
                tagged[variable] = field
            else:
                self._field(field, variable, path)
        if self.is_flexible:
            self._tagged_fields(tagged, path)
        self._flush()
        return f"{self.constant(structure.__name__, structure)}({', '.join(arguments)})"

    def _field(self, field: FieldSchema, variable: str, path: str) -> None:
        self._value(field.type, variable, is_nullable=self.version in field.nullable, path=f"{path}{field.name}")

    def _tagged_fields(self, fields: dict[str, FieldSchema], path: str) -> None:
        for variable, field in fields.items():
            self.line(f"{variable} = {self._default(field)}")
        if self._run:
            count = self._fixed("B", "tag_count")
            self._flush()
        else:
            count = f"buffer[{self._position}]"
            self._ahead += 1
        with self.block(f"if {count}:"):
            base, ahead = self._base, self._ahead
            if fields:
                self._known_tagged_fields(fields, count, path)
            else:
                self._count_entries(
                    f"_continue_uvarint(buffer, {self._position}, {count})[0] if {count} > 127 else {count}"
                )
                self.constant("_skip_tagged_fields", skip_tagged_fields)
                self.line(f"offset = _skip_tagged_fields(buffer, {self._position}, {count})")
            # Adjust the variable so that the position expression is the same as in the common case without tagged
            # fields.
            self._base, self._ahead = base, ahead
            self.line(f"offset -= {ahead}" if base == "offset" else f"{base} = offset - {ahead}")

    def _known_tagged_fields(self, fields: dict[str, FieldSchema], count: str, path: str) -> None:
        remaining = self.variable("tags")
        self.line(f"{remaining} = {count}")
        self._continue_uvarint(remaining)
        self._count_entries(remaining)
        self._store_position()
        with self.block(f"for _ in range({remaining}):"):
            tag = self._uvarint("tag")
            size = self._uvarint("size")
            end = self.variable("tag_end")
            self.line(f"{end} = {self._position} + {size}")
            with self.block(f"if {end} > limit:"):
                self._raise_bad_size(f"{path}(tagged field)", size)
            content = self._base, self._ahead
            keyword = "if"
            for variable, field in fields.items():
                self._base, self._ahead = content
                with self.block(f"{keyword} {tag} == {field.tag}:"):
                    self._field(field, variable, path)
                    self._flush()
                    with self.block(f"if {self._position} != {end}:"):
                        self._raise(f": {path}{field.name} does not fill the {{{size}}} bytes of its tagged field")
                keyword = "elif"
            self.line(f"offset = {end}")

    def _default(self, field: FieldSchema) -> str:
        if field.default is None or isinstance(field.default, bool | int | str):
            return repr(field.default)
        return self.constant(f"_{field.name}_default", field.default)

    # --- values -----------------------------------------------------------------------------------------------

    def _value(self, wire_type: WireType, variable: str, *, is_nullable: bool, path: str) -> None:
        match wire_type:
            case Fixed():
                self._run.append((wire_type, variable))
            case Sized():
                size = self._size(wire_type, path)
                end = self.variable("end")
                with self._unless_null(size, variable, f"{end} = {self._position}", path, is_nullable=is_nullable):
                    self._sized(wire_type, variable, size, end, path)
            case ArrayOf(element):
                count = self._size(wire_type, path)
                self._store_position()
                with self._unless_null(count, variable, None, path, is_nullable=is_nullable):
                    self._array(element, variable, count, path)
            case StructureOf(structure):
                if is_nullable:
                    self._nullable_structure(structure, variable, path)
                else:
                    self.line(f"{variable} = {self._structure(structure, f'{path}.')}")

    def _size(self, wire_type: Sized | ArrayOf, path: str) -> str:
        """Emit code that reads a raw length or count. Flexible versions store the value plus one."""
        is_string = wire_type == Sized("string")
        name = "count" if isinstance(wire_type, ArrayOf) else "size"
        if not self.is_flexible:
            size = self._fixed("h" if is_string else "i", name)
            self._flush()
            return size
        size = self._fixed("B", name)
        self._flush()
        with self._continuing_uvarint(size):
            if is_string:
                with self.block(f"if {size} > {STRING_BYTES_MAX + 1}:"):
                    self._raise_bad_size(path, f"{size} - 1")
        return size

    @contextmanager
    def _unless_null(
        self, size: str, variable: str, otherwise: str | None, path: str, *, is_nullable: bool
    ) -> Iterator[None]:
        """Emit a null check around the enclosed code. For an allowed null, the statement `otherwise` runs instead."""
        if is_nullable:
            with self.block(f"if {size}:" if self.is_flexible else f"if {size} != -1:"):
                yield
            with self.block("else:"):
                self.line(f"{variable} = None")
                if otherwise:
                    self.line(otherwise)
            return
        if self.is_flexible:
            with self.block(f"if not {size}:"):
                self._raise_bad_size(path, "-1")
        yield

    def _sized(self, wire_type: Sized, variable: str, size: str, end: str, path: str) -> None:
        if self.is_flexible:
            self.line(f"{end} = {self._position_plus(-1)} + {size}")
            too_long, length = f"{end} > limit", f"{size} - 1"
        else:
            self.line(f"{end} = {self._position} + {size}")
            too_long, length = f"{size} < 0 or {end} > limit", size
        with self.block(f"if {too_long}:"):
            self._raise_bad_size(path, length)
        content = f"[{self._position}:{end}]"
        if wire_type.name == "string":
            text = "tobytes().decode()" if self._from_view else "decode()"
            self.line(f"{variable} = buffer{content}.{text}")
        elif wire_type.name == "bytes":
            self.line(f"{variable} = bytes(buffer{content})")
        else:
            self.line(f"{variable} = view{content}")
        self._base, self._ahead = end, 0

    def _array(self, element: WireType, variable: str, count: str, path: str) -> None:
        smallest = max(1, _size_min(element, self.version, is_flexible=self.is_flexible))
        needed_bytes = f"{count} * {smallest}" if smallest > 1 else count
        if self.is_flexible:
            self.line(f"{count} -= 1")
        with self.block(
            f"if {needed_bytes} > limit - offset:"
            if self.is_flexible
            else f"if not 0 <= {needed_bytes} <= limit - offset:"
        ):
            self._raise_bad_size(path, count)
        self._count_entries(count)
        if isinstance(element, Fixed) and element.name != "uuid":
            self.constant("_array_layout", array_layout)
            self.line(f"{variable} = _array_layout({element.code!r}, {count}).unpack_from(buffer, offset)")
            self.line(f"offset += {needed_bytes}")
            return
        elements = self.variable(f"{variable}_list")
        self.line(f"{elements} = []")
        # Most arrays are short, so counting down is faster than creating an iterator.
        with self.block(f"while {count}:"):
            self.line(f"{count} -= 1")
            if isinstance(element, StructureOf):
                item = self._structure(element.structure, f"{path}.")
            else:
                item = self.variable(f"{variable}_item")
                self._value(element, item, is_nullable=False, path=path)
                self._flush()
            self.line(f"{elements}.append({item})")
            self._store_position()
        self.line(f"{variable} = tuple({elements})")

    def _nullable_structure(self, structure: type[Structure], variable: str, path: str) -> None:
        presence = self._fixed("b", "presence")
        self._flush()
        self._store_position()
        with self.block(f"if {presence} == -1:"):
            self.line(f"{variable} = None")
        with self.block(f"elif {presence} == 1:"):
            self.line(f"{variable} = {self._structure(structure, f'{path}.')}")
            self._store_position()
        with self.block("else:"):
            self._raise(f": {path} has the invalid presence byte {{{presence}}}")

    # --- numbers ----------------------------------------------------------------------------------------------

    def _fixed(self, code: str, name: str) -> str:
        """Queue a fixed-size value that is not a field, and return its variable."""
        variable = self.variable(name)
        self._run.append((Fixed(name, code), variable))
        return variable

    def _uvarint(self, name: str) -> str:
        variable = self._fixed("B", name)
        self._flush()
        self._continue_uvarint(variable)
        return variable

    def _continue_uvarint(self, variable: str) -> None:
        with self._continuing_uvarint(variable):
            pass

    @contextmanager
    def _continuing_uvarint(self, variable: str) -> Iterator[None]:
        """Emit code that reads the rest of a multi-byte varint. The enclosed code runs only for such varints."""
        with self.block(f"if {variable} > 127:"):
            second = self.variable("second")
            self.line(f"{second} = buffer[{self._position}]")
            with self.block(f"if {second} > 127:"):
                self.line(f"{variable}, {self._base} = _continue_uvarint(buffer, {self._position}, {variable})")
                self.line(f"{self._base} -= {self._ahead}")
            with self.block("else:"):
                self.line(f"{variable} += {second} - 1 << 7")
                self.line(f"{self._base} += 1")
            yield

    # --- read position ---

    @property
    def _position(self) -> str:
        return self._position_plus(0)

    def _position_plus(self, byte_count: int) -> str:
        """Return the expression for the read position plus `byte_count`."""
        distance = self._ahead + byte_count
        return f"{self._base} + {distance}" if distance else self._base

    def _store_position(self) -> None:
        """Emit code that stores the read position in `offset`."""
        if self._base != "offset":
            self.line(f"offset = {self._position}")
        elif self._ahead:
            self.line(f"offset += {self._ahead}")
        self._base, self._ahead = "offset", 0

    def _flush(self) -> None:
        """Emit code that unpacks the queued fixed-size values."""
        run, self._run = self._run, []
        if not run:
            return
        if len(run) == 1 and run[0][0].code == "B":
            self.line(f"{run[0][1]} = buffer[{self._position}]")
        else:
            codes = "".join(wire_type.code for wire_type, _ in run)
            unpack = self.constant(f"_unpack_{codes.replace('?', 'o')}", _unpacker(codes))
            targets = ", ".join(variable for _, variable in run)
            self.line(f"{targets}{',' if len(run) == 1 else ''} = {unpack}(buffer, {self._position})")
        self._ahead += sum(wire_type.size for wire_type, _ in run)
        for wire_type, variable in run:
            if wire_type.name == "uuid":
                self.constant("_decode_uuid", decode_uuid)
                self.line(f"{variable} = _decode_uuid({variable})")

    # --- errors -----------------------------------------------------------------------------------------------

    def _count_entries(self, count: str) -> None:
        if self._entries_max is None:
            return
        self.line(f"entries -= {count}")
        with self.block("if entries < 0:"):
            reason = "it has too many array entries and tagged fields"
            self.line(f"raise {self.constant('_RequestLimitError', RequestLimitError)}({reason!r})")

    def _raise(self, text: str, *, cause: str | None = None) -> None:
        self.line(f"raise _DecodeError(f{self.subject + text!r}){f' from {cause}' if cause else ''}")

    def _raise_bad_size(self, path: str, size: str) -> None:
        left = f"limit - {self._base}{f' - {self._ahead}' if self._ahead else ''}"
        self.line(f"raise _bad_size({f'{self.subject}: {path}'!r}, {size}, {left})")


@cache
def _unpacker(codes: str) -> Callable[[Buffer, int], tuple[Any, ...]]:
    """Return a function that unpacks consecutive values of these `struct` types."""
    return struct.Struct(">" + codes).unpack_from


def _size_min(wire_type: WireType, version: int, *, is_flexible: bool) -> int:
    """Return the minimum encoded size of a value, which is used to validate array counts."""
    match wire_type:
        case Fixed():
            return wire_type.size
        case StructureOf(structure):
            fields = (_field_size_min(field, version, is_flexible=is_flexible) for field in fields_of(structure))
            return sum(fields) + (1 if is_flexible else 0)
        case Sized("string"):
            return 1 if is_flexible else 2
        case _:
            return 1 if is_flexible else 4


def _field_size_min(field: FieldSchema, version: int, *, is_flexible: bool) -> int:
    if version not in field.versions or version in field.tagged:
        return 0
    if version in field.nullable and isinstance(field.type, StructureOf):
        return 1
    return _size_min(field.type, version, is_flexible=is_flexible)
