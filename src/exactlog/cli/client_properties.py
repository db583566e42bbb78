"""Reads a client's TLS and SASL properties from the command line. No error quotes a line, which may be a password."""

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import click

from exactlog.cli.errors import InvalidUsageError
from exactlog.core.text.decoding import InputError
from exactlog.core.text.properties import parse_properties

_MAY_BE_EMPTY: Final = ("ssl.endpoint.identification.algorithm", "sasl.oauthbearer.scope")
_NAME: Final = re.compile(r"[a-z]+|[A-Za-z]+(\.[\w-]+)+")
# Common keys in files that are shared with Kafka's tools. None secures the broker link. `isolation.level` and
# `transactional.id` are absent on purpose, because ignoring them would drop a guarantee.
_UNUSED: Final = re.compile(
    r"acks|retries|[a-z.]+\.(ms|bytes)|batch\.(size|num\.messages)|buffer\.memory|compression\.(type|codec)"
    r"|enable\.(idempotence|auto\.commit)|auto\.offset\.reset|group\.(id|protocol)|client\.(dns\.lookup|rack)"
    r"|max\.(request\.size|poll\.records|in\.flight\.requests\.per\.connection)|(key|value)\.(de)?serializer"
    r"|api\.version\.request|broker\.version\.fallback|socket\.keepalive\.enable|schema\.registry\.url"
    r"|basic\.auth\.(credentials\.source|user\.info)"
)
# Java's timing of logins, and the claims that its client reads for itself. The broker checks a token in any case.
_UNUSED_FOR_LOGIN: Final = re.compile(
    r"sasl\.login\.(connect|read|retry|refresh)\.[a-z.]+|sasl\.oauthbearer\.(sub|scope)\.claim\.name"
    r"|sasl\.kerberos\.service\.name"
)


def read_properties(file: str | None, assignments: Sequence[str], *, say: Callable[[str], None]) -> dict[str, str]:
    """Return the properties of a file, overridden by `key=value` assignments. They are not validated yet.

    The file's tuning keys are left out, and reported through `say`.

    Raises:
        InvalidUsageError: the file cannot be read, or an entry has no value.
    """
    properties = {} if file is None else _read_file(file, say)
    for assignment in assignments:
        name, equals, value = assignment.partition("=")
        if not equals or not name.strip():
            raise InvalidUsageError("a client property is not of the form key=value")
        properties[name.strip()] = value
    return properties


def target_options[Function: Callable[..., object]](command: Function) -> Function:
    """Add the options for the properties of a second cluster, which is named by `--to`."""
    file = click.option("--to-config", metavar="FILE", help="Like --command-config, for the cluster at --to.")
    one = click.option(
        "--to-property", "to_assignments", metavar="KEY=VALUE", multiple=True, help="Like -X, for the cluster at --to."
    )
    return file(one(command))


def _read_file(file: str, say: Callable[[str], None]) -> dict[str, str]:
    try:
        entries = parse_properties(Path(file).read_bytes())
    except OSError as error:
        raise InvalidUsageError(f"cannot read the client properties in {file}: {error.strerror}") from error
    except InputError as error:
        raise InvalidUsageError(f"cannot read the client properties in {file}: {error}", hint=error.hint) from error
    unused = [name for name in entries if _is_unused(name)]
    used = {name: entry for name, entry in entries.items() if name not in unused}
    for name, entry in used.items():
        if not _NAME.fullmatch(name) or (not entry.value and name not in _MAY_BE_EMPTY):
            which = f" ({name})" if re.fullmatch(r"(sasl|ssl)(\.[a-z]+)+", name) else ""
            raise InvalidUsageError(
                f"line {entry.line} of {file}{which} is not a property with a value",
                hint="Write key=value on one line.",
            )
    if unused:
        say(f"these properties in {file} have no effect on exactlog's commands: {', '.join(unused)}")
    return {name: entry.value for name, entry in used.items()}


def _is_unused(name: str) -> bool:
    pattern = _UNUSED_FOR_LOGIN if name.startswith(("sasl.", "ssl.")) else _UNUSED
    return pattern.fullmatch(name) is not None
