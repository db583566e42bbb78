"""The options that say how dates, numbers and nulls are written, shared by `pipeline load`, `sql` and `export`."""

from collections.abc import Callable
from functools import wraps
from typing import TYPE_CHECKING, Any, Final

import click

from exactlog.cli.arguments.registry_option import registry_option

if TYPE_CHECKING:
    from exactlog.pipeline.typed.value_conventions import ValueFormatArguments

_NAMES: Final = ("date_format", "timestamp_format", "time_zone", "decimal_comma", "thousands_comma", "nulls")
_READ_NAMES: Final = ("unwrap", "registry", "key_schema")
_NOTATION_OPTIONS: Final = (
    click.option("--date-format", metavar="PATTERN", help="Pattern of dates, such as dd.MM.yyyy. Default: ISO 8601."),
    click.option(
        "--timestamp-format",
        metavar="PATTERN",
        help="Pattern of times, such as 'dd.MM.yyyy HH:mm', or epoch-seconds, -millis, -micros or -nanos.",
    ),
    click.option("--time-zone", metavar="ZONE", help="Zone of times that have none, such as Europe/Berlin."),
    click.option("--decimal-comma", is_flag=True, help="Read text such as 1.234,56 as a number."),
    click.option("--thousands-comma", is_flag=True, help="Read text such as 1,234.56 as a number."),
    click.option(
        "--null", "nulls", metavar="TEXT", multiple=True, help="Text that means NULL, such as NA; repeatable."
    ),
)
_READ_OPTIONS: Final = (
    click.option(
        "--unwrap",
        type=click.Choice(["debezium", "journal"]),
        help="Decode the rows of change events (debezium), or query the events of event journals (journal).",
    ),
    registry_option("Schema registry of Avro, Protobuf or JSON Schema values. It implies --schema registry."),
    click.option("--key-schema", type=click.Choice(["registry"]), help="Also decode keys that have a schema id."),
)


def value_format_options(command: Callable[..., object], *, reads: bool = True) -> Callable[..., object]:
    """Add the options to a command, and pass them as the checked `ValueFormatArguments` named `value_format`."""

    @wraps(command)
    def with_format(*arguments: object, **own: Any) -> object:  # noqa: ANN401  click passes the options untyped
        from exactlog.pipeline.typed.value_conventions import ValueFormat  # noqa: PLC0415  keeps startup fast

        names = (*_NAMES, *(_READ_NAMES if reads else ()))
        stated: ValueFormatArguments = {name: own.pop(name) for name in names}  # type: ignore[assignment]
        ValueFormat(**stated)  # Reject a bad pattern before Spark starts.
        return command(*arguments, value_format=stated, **own)

    described: Callable[..., object] = with_format
    for option in reversed((*_NOTATION_OPTIONS, *(_READ_OPTIONS if reads else ()))):
        described = option(described)
    return described
