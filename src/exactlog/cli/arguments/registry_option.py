"""The option `--registry URL`, and those that name an Avro schema to write with."""

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

import click

from exactlog.cli.errors import InvalidUsageError
from exactlog.core.model.errors import ConfigError

F = TypeVar("F", bound=Callable[..., object])

LOGIN_VARIABLE: Final = "EXACTLOG_REGISTRY_LOGIN"


def registry_option(purpose: str, *, envvar: str | None = None, required: bool = False) -> Callable[[F], F]:
    """Add `--registry`, and pass the checked URL as `registry`, with the login from the environment if it has none."""
    return click.option(
        "--registry",
        metavar="URL",
        envvar=envvar,
        required=required,
        callback=_checked_url,
        help=f"{purpose} ${LOGIN_VARIABLE} may hold USER:PASSWORD.",
    )


def schema_file_option(part: str) -> Callable[[F], F]:
    """Add `--key-schema` or `--value-schema`, and pass the text of the file."""
    default = "Default: the latest version of TOPIC-value." if part == "value" else "Default: keys are not encoded."
    return click.option(
        f"--{part}-schema",
        metavar="FILE",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        callback=_schema_text,
        help=f"With --registry: Avro schema to register for the {part}s. {default}",
    )


def _schema_text(_context: click.Context, _parameter: click.Parameter, path: Path | None) -> str | None:
    if path is None:
        return None
    content = path.read_bytes()
    try:
        text = content.decode(json.detect_encoding(content))
        json.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidUsageError(f"{path} is not an Avro schema in JSON: {error}") from error
    return text


def _checked_url(_context: click.Context, _parameter: click.Parameter, url: str | None) -> str | None:
    if url is None:
        return None
    from exactlog.client.registry import RegistryClient, with_login  # noqa: PLC0415  keeps startup fast

    try:
        RegistryClient(url)
        return with_login(url, login) if (login := os.environ.get(LOGIN_VARIABLE)) else url
    except ConfigError as error:
        raise InvalidUsageError(str(error), hint=error.hint) from None
