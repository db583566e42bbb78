"""`exactlog user`: add, list and delete the users of SASL listeners and HTTP."""

import sys
from pathlib import Path
from typing import Final

import click

from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import is_terminal, write_object, write_rows
from exactlog.cli.security_target import data_dir_option, run_on_target
from exactlog.cli.settings import Group, Settings
from exactlog.core.security.credentials import ITERATIONS_MAX, ITERATIONS_MIN, user_name_fault

_PASSWORD_BYTES_MAX: Final = 4_096


@click.group(cls=Group)
def user() -> None:
    """Add, list and delete users."""


@user.command()
@click.argument("name")
@click.option("--password-stdin", is_flag=True, help="Read the password from standard input instead of prompting.")
@click.option(
    "--iterations",
    type=click.IntRange(ITERATIONS_MIN, ITERATIONS_MAX),
    default=ITERATIONS_MIN,
    help=f"Iterations of the password hash. Default: {ITERATIONS_MIN}.",
)
@data_dir_option
@click.pass_obj
def add(settings: Settings, /, *, name: str, password_stdin: bool, iterations: int, data_dir: Path | None) -> None:
    """Create the user NAME, or replace its password. It works with SCRAM, PLAIN and HTTP."""
    if fault := user_name_fault(name):
        raise InvalidUsageError(fault)
    password = _read_password() if password_stdin else _prompt_for_password()
    run_on_target(
        settings, data_dir, lambda admin: admin.set_password(name, password, iterations=iterations), may_create=True
    )
    write_object({"user": name, "principal": f"User:{name}"}, output=settings.output_of_list())


@user.command("list")
@data_dir_option
@click.pass_obj
def list_users(settings: Settings, /, *, data_dir: Path | None) -> None:
    """List users, sorted by name."""
    users = run_on_target(settings, data_dir, lambda admin: admin.list_users())
    rows = (
        {
            "user": name,
            "mechanisms": [mechanism.sasl_name for mechanism in sorted(iterations)],
            "iterations": min(iterations.values()),
        }
        for name, iterations in sorted(users.items())
    )
    write_rows(rows, columns=("user", "mechanisms", "iterations"), output=settings.output_of_list())


@user.command()
@click.argument("name")
@data_dir_option
@click.pass_obj
def delete(settings: Settings, /, *, name: str, data_dir: Path | None) -> None:
    """Delete the user NAME and close its connections. Its ACLs are kept."""
    if fault := user_name_fault(name):
        raise InvalidUsageError(fault)
    run_on_target(settings, data_dir, lambda admin: admin.delete_user(name))
    write_object({"user": name, "deleted": True}, output=settings.output_of_list())


def _read_password() -> str:
    content = sys.stdin.buffer.read(_PASSWORD_BYTES_MAX + 3).removesuffix(b"\n").removesuffix(b"\r")
    if not 1 <= len(content) <= _PASSWORD_BYTES_MAX or any(byte in content for byte in b"\0\r\n"):
        raise InvalidUsageError(f"the password must be one line of 1 to {_PASSWORD_BYTES_MAX} bytes")
    try:
        return content.decode()
    except UnicodeDecodeError:
        raise InvalidUsageError("the password is not UTF-8") from None


def _prompt_for_password() -> str:
    if not is_terminal(sys.stdin):
        raise InvalidUsageError("there is no terminal to prompt for the password", hint="Use --password-stdin.")
    return str(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
