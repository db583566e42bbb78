"""The option `--registry URL`."""

import os
from collections.abc import Callable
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


def _checked_url(_context: click.Context, _parameter: click.Parameter, url: str | None) -> str | None:
    if url is None:
        return None
    from exactlog.client.registry import RegistryClient, with_login  # noqa: PLC0415  keeps startup fast

    try:
        RegistryClient(url)
        return with_login(url, login) if (login := os.environ.get(LOGIN_VARIABLE)) else url
    except ConfigError as error:
        raise InvalidUsageError(str(error), hint=error.hint) from None
