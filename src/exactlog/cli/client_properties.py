"""Reads a client's TLS and SASL properties from the command line. No error quotes a line, which may be a password."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

import click

from exactlog.cli.errors import InvalidUsageError
from exactlog.core.text.properties import parse_properties

Function = TypeVar("Function", bound=Callable[..., object])

_MAY_BE_EMPTY = "ssl.endpoint.identification.algorithm"


def read_properties(file: str | None, assignments: Sequence[str]) -> dict[str, str]:
    """Return the properties of a file, overridden by `key=value` assignments. They are not validated yet.

    Raises:
        InvalidUsageError: the file cannot be read, or an entry has no value.
    """
    properties = {} if file is None else _read_file(file)
    for assignment in assignments:
        name, equals, value = assignment.partition("=")
        if not equals or not name.strip():
            raise InvalidUsageError("a client property is not of the form key=value")
        properties[name.strip()] = value
    return properties


def target_options(command: Function) -> Function:
    """Add the options for the properties of a second cluster, which is named by `--to`."""
    file = click.option("--to-config", metavar="FILE", help="Like --command-config, for the cluster at --to.")
    one = click.option(
        "--to-property", "to_assignments", metavar="KEY=VALUE", multiple=True, help="Like -X, for the cluster at --to."
    )
    return file(one(command))


def _read_file(file: str) -> dict[str, str]:
    try:
        entries = parse_properties(Path(file).read_bytes())
    except OSError as error:
        raise InvalidUsageError(f"cannot read the client properties in {file}: {error.strerror}") from error
    for name, entry in entries.items():
        if not entry.value and name != _MAY_BE_EMPTY:
            raise InvalidUsageError(f"line {entry.line} of {file} has no value", hint="Write key=value on one line.")
    return {name: entry.value for name, entry in entries.items()}
