"""Turns a Protobuf schema into descriptors. A schema is `.proto` text, or a `FileDescriptorProto` in base64.

protoc gets the imports as descriptors, and an import path that holds only the schema. So it reads no file that a schema
names. It writes errors to the process's standard error, so only the checker's child process may call this module.
"""

import base64
import os
import re
import tempfile
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError
from grpc_tools import protoc

from exactlog.core.schemas.rejections import invalid_schema
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks.protobuf_builtins import builtin_file
from exactlog.schemas.checks.protobuf_dialect import for_protoc, restore_maps

FILE_NAME: Final = "default"
"""The name of a schema that is not an import, as in Confluent's registry."""

_INPUT: Final = "exactlog-schema.proto"
_IMPORT: Final = re.compile(r"""["']((?:google|confluent)/[a-z_/]+\.proto)["']""")
_ERRORS_MAX: Final = 3


class Compiled(NamedTuple):
    """A schema's file, the files that it can import by name, and a pool of them all."""

    file: FileDescriptorProto
    imports: dict[str, FileDescriptorProto]
    pool: DescriptorPool


def compile_source(source: Source) -> Compiled:
    """Compile a schema and its imports, or raise `RejectedError`."""
    files: dict[str, FileDescriptorProto] = {}
    _add_builtins(["google/protobuf/descriptor.proto"], files)  # the options are messages of this file
    for name, schema in source.imports:
        # Clients that register the built-in files may have older ones. Two definitions of one name cannot be loaded.
        _add_builtins([name] if name.startswith("google/protobuf/") else [], files)
        if name not in files:
            files[name] = _compile(schema.text, name, files)
    file = _compile(source.schema.text, FILE_NAME, files)
    pool = DescriptorPool()
    try:
        for each in (*files.values(), file):
            pool.AddSerializedFile(each.SerializeToString())
    except (TypeError, ValueError, KeyError) as error:
        raise invalid_schema(str(error).removeprefix("Couldn't build proto file into descriptor pool: ")) from error
    return Compiled(file, files, pool)


def decode_descriptor(text: str) -> FileDescriptorProto | None:
    """Return the descriptor of a schema in base64, or None if the schema is text."""
    try:
        return FileDescriptorProto.FromString(base64.b64decode(text.strip(), validate=True))
    except ValueError, DecodeError:
        return None


def _compile(text: str, name: str, files: dict[str, FileDescriptorProto]) -> FileDescriptorProto:
    """Compile one file, after adding the built-in files that it imports to `files`."""
    file = decode_descriptor(text)
    if file is None:
        text = for_protoc(text)
        _add_builtins(_IMPORT.findall(text), files)
        imports = FileDescriptorSet(file=files.values()).SerializeToString()
        file = FileDescriptorSet.FromString(_run_protoc(text, imports)).file[0]
        restore_maps(file.message_type)
    _add_builtins(file.dependency, files)
    if missing := [each for each in file.dependency if each not in files]:
        raise invalid_schema(f"the import {missing[0]!r} is unknown; add it to `references` under that name")
    file.name = name
    file.ClearField("source_code_info")
    return file


def _add_builtins(names: Iterable[str], files: dict[str, FileDescriptorProto]) -> None:
    for name in names:
        if name not in files and (file := builtin_file(name)) is not None:
            _add_builtins(file.dependency, files)
            files[name] = file


@lru_cache(maxsize=32)
def _run_protoc(text: str, imports: bytes) -> bytes:
    with tempfile.TemporaryDirectory(prefix="exactlog-protoc-") as directory, tempfile.TemporaryFile() as errors:
        sources, given, output = (Path(directory, name) for name in ("sources", "imports", "output"))
        sources.mkdir()
        (sources / _INPUT).write_bytes(text.encode())
        given.write_bytes(imports)
        arguments = [f"--proto_path={sources}", f"--descriptor_set_in={given}", f"--descriptor_set_out={output}"]
        standard_error = os.dup(2)
        os.dup2(errors.fileno(), 2)
        try:
            status = protoc.main(["protoc", *arguments, _INPUT])
        finally:
            os.dup2(standard_error, 2)
            os.close(standard_error)
        if status:
            errors.seek(0)
            raise invalid_schema(_explain(errors.read().decode(errors="replace"), text))
        return output.read_bytes()


def _explain(report: str, text: str) -> str:
    """Return protoc's first errors, each with the line that it concerns."""
    lines, reasons = text.split("\n"), []
    for number, reason in re.findall(rf"{re.escape(_INPUT)}:(?:(\d+):\d+:)? (?!warning)(.*)", report)[:_ERRORS_MAX]:
        hint = " Add it to `references` under that name." if reason.startswith("Import ") else ""
        line = "".join(lines[int(number) - 1 : int(number)]).strip()[:100] if number else ""
        reasons.append(f"line {number} (`{line}`): {reason}{hint}" if number else reason)
    return " ".join(reasons) or "protoc rejects it"
