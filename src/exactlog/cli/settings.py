"""The global options, accepted anywhere on the command line, and the click classes that add them."""

import inspect
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib import import_module
from typing import TYPE_CHECKING, Final

import click

from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import OutputFormat, escape_controls, is_terminal
from exactlog.cli.guidance import command_advice, example_lines

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

BOOTSTRAP_DEFAULT: Final = "127.0.0.1:9092"
BOOTSTRAP_VARIABLE: Final = "EXACTLOG_BOOTSTRAP"
COMMAND_CONFIG_VARIABLE: Final = "EXACTLOG_COMMAND_CONFIG"


@dataclass(slots=True)
class Settings:
    """The values of the global options.

    Attributes:
        bootstrap: one or more HOST:PORT addresses, separated by commas.
        output: None if no format was requested.
        is_raw: whether `-o raw` asks for record values only.
        is_csv: whether `-o csv` was given.
        timeout_ms: the limit for one operation on a broker, or None for the command's default.
        quiet: whether to print only errors on standard error.
        verbose: how many times -v was given.
        has_bootstrap: whether `bootstrap` comes from a flag, and so overrides the property `bootstrap.servers`.
        command_config: the file of client properties.
        has_command_config: whether `command_config` comes from a flag, and not from the environment.
        assignments: the values of -X.
        properties: the client properties of both, once `cli.client` has read them. A pipe can be read only once.
        arguments: the whole command line, for a hint that repeats it.
    """

    bootstrap: str = BOOTSTRAP_DEFAULT
    output: OutputFormat | None = None
    quiet: bool = False
    verbose: int = 0
    is_raw: bool = False
    is_csv: bool = False
    timeout_ms: int | None = None
    has_bootstrap: bool = False
    is_broker: bool = False
    command_config: str | None = None
    has_command_config: bool = False
    assignments: tuple[str, ...] = field(default=(), repr=False)
    properties: Mapping[str, str] | None = field(default=None, repr=False)
    arguments: tuple[str, ...] = field(default=(), repr=False)

    def output_of_list(self) -> OutputFormat:
        """Return the format for a list or an object. The default is a table on a terminal and JSON elsewhere."""
        return self.output or ("table" if is_terminal(sys.stdout) else "json")

    def output_of_records(self) -> OutputFormat:
        """Return the format for a stream. The default is a table on a terminal and JSON lines elsewhere."""
        return self.output or ("table" if is_terminal(sys.stdout) else "jsonl")

    def prints_errors_as_text(self) -> bool:
        """Return whether errors are text instead of JSON. By default they are if either stream is a terminal."""
        return self.output_of_list() == "table" or (self.output is None and is_terminal(sys.stderr))

    def start_logging(self) -> None:
        """Log to standard error at level WARNING, or ERROR with -q, INFO with -v, or DEBUG with -vv."""
        from exactlog.cli.formats.log_lines import log_to_stderr  # noqa: PLC0415  keeps startup fast

        log_to_stderr(self.verbose, is_quiet=self.quiet)

    def say(self, line: str) -> None:
        """Print a message on standard error, unless `--quiet` was given."""
        if not self.quiet:
            click.echo(self.timed(escape_controls(line)), err=True)

    def log_time(self) -> str | None:
        """Return the current time if standard error is a broker's log, and None for a terminal or another command."""
        if not self.is_broker or is_terminal(sys.stderr):
            return None
        from exactlog.cli.formats.log_lines import log_time  # noqa: PLC0415  keeps startup fast

        return log_time()

    def timed(self, text: str) -> str:
        """Start each line with the `log_time`, if there is one."""
        time = self.log_time()
        if time is None:
            return text
        return "\n".join(f"{time} {line}" for line in text.split("\n"))


class GlobalOption(click.Option):
    """An option that every command accepts, and that only the root's help lists."""

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        return super().get_help_record(ctx) if ctx.parent is None else None


def global_options(*, is_root: bool) -> list[click.Option]:
    """Create the global options for one command. Only the root reads the environment, so a flag always wins."""
    return [
        GlobalOption(
            ["-b", "--bootstrap", "--bootstrap-server"],
            metavar="HOST:PORT",
            envvar=BOOTSTRAP_VARIABLE if is_root else None,
            callback=_store_bootstrap,
            expose_value=False,
            help=f"Broker address. Default: ${BOOTSTRAP_VARIABLE}, or else {BOOTSTRAP_DEFAULT}.",
        ),
        GlobalOption(
            ["-X", "client_assignments"],
            metavar="KEY=VALUE",
            multiple=True,
            callback=_store_assignments,
            expose_value=False,
            help="TLS or SASL property of the client, such as security.protocol=SASL_SSL. Repeatable.",
        ),
        GlobalOption(
            ["--command-config"],
            metavar="FILE",
            envvar=COMMAND_CONFIG_VARIABLE if is_root else None,
            callback=_store_command_config,
            expose_value=False,
            help=f"File of client properties, which -X overrides. Default: ${COMMAND_CONFIG_VARIABLE}.",
        ),
        GlobalOption(
            ["--timeout", "timeout_ms"],
            metavar="DURATION",
            callback=_store_timeout,
            expose_value=False,
            help="Limit for each operation on a broker, and for waiting until one listens. By default, an operation "
            "gets 10s, but a command gives up after about 1s if no broker listens.",
        ),
        GlobalOption(
            ["-o", "--output"],
            type=click.Choice(["table", "json", "jsonl", "csv", "raw"]),
            callback=_store_output,
            expose_value=False,
            help="Output format. Default: table on a terminal, otherwise JSON. raw prints only record values, and "
            "csv is for pipeline sql.",
        ),
        GlobalOption(
            ["--json", "output"],
            flag_value="json",
            default=None,
            callback=_store_output,
            expose_value=False,
            help="Same as -o json.",
        ),
        GlobalOption(
            ["-q", "--quiet"],
            flag_value=True,
            default=None,
            callback=_store,
            expose_value=False,
            help="Print only errors on standard error.",
        ),
        GlobalOption(
            ["-v", "--verbose"],
            count=True,
            callback=_store,
            expose_value=False,
            help="Log progress; -vv adds debug messages.",
        ),
    ]


def split_assignment(assignment: str) -> tuple[str, str]:
    """Split `key=value` into the key and the value.

    Raises:
        InvalidUsageError: the `=` or the key is missing.
    """
    name, equals, value = assignment.partition("=")
    if not equals or not name.strip():
        raise InvalidUsageError(f"{assignment!r} is not of the form key=value")
    return name.strip(), value


class _BaseCommand(click.Command):
    """The help layout of all commands and groups."""

    def format_help_text(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the examples, and then the description."""
        if examples := example_lines(ctx.command_path):
            with formatter.section("Examples"):
                formatter.write("".join(f"  {line}\n" for line in examples))
        with formatter.section("Description"):
            formatter.write_text(inspect.cleandoc(self.help or ""))

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        super().format_epilog(ctx, formatter)
        if ctx.parent is not None:
            formatter.write_paragraph()
            formatter.write_text("`exactlog --help` lists the global options, such as -b HOST:PORT and -o json.")


class _BaseGroup(_BaseCommand, click.Group):
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Treat `help COMMAND` as `COMMAND --help`, and suggest a command for an unknown name."""
        if ctx.resilient_parsing:
            return super().resolve_command(ctx, args)
        name, *rest = args
        if name == "help":
            return self.resolve_command(ctx, [*rest, "--help"])
        if not name.startswith("-") and name not in self.list_commands(ctx):
            ctx.fail(f"No such command {name!r}. {command_advice(ctx, name)}")
        return super().resolve_command(ctx, args)


class Command(_BaseCommand):
    """A command that also accepts the global options. Its own option wins if both have the same name."""

    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, **kwargs)  # type: ignore[arg-type]
        _add_global_options(self, is_root=False)

    def invoke(self, ctx: click.Context) -> object:
        """Check the output format, start logging and run the command."""
        settings = ctx.ensure_object(Settings)
        if settings.is_raw and not isinstance(self, RecordCommand):
            raise InvalidUsageError("-o raw works only with consume and log read", hint="Use -o table, json or jsonl.")
        if settings.is_csv and not isinstance(self, QueryCommand):
            raise InvalidUsageError("-o csv works only with pipeline sql", hint="Use -o table, json or jsonl.")
        settings.start_logging()
        return super().invoke(ctx)


class RecordCommand(Command):
    """A command that prints records, and so supports `-o raw`."""


class QueryCommand(Command):
    """A command that prints the result of a query, and so supports `-o csv`."""


class Group(_BaseGroup):
    """A group whose commands accept the global options. Omitting the subcommand is a usage error."""

    command_class = Command

    def __init__(self, *args: object, **kwargs: object) -> None:
        super().__init__(*args, **kwargs)  # type: ignore[arg-type]
        self.no_args_is_help = False
        _add_global_options(self, is_root=False)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List each command with the whole first sentence of its help, which click would cut at the line's end."""
        summaries = []
        for name in self.list_commands(ctx):
            command = self.get_command(ctx, name)
            if command is not None and not command.hidden:
                summaries.append((name, command.get_short_help_str(limit=sys.maxsize)))
        with formatter.section("Commands"):
            formatter.write_dl(summaries)


class LazyGroup(_BaseGroup):
    """The root group. It imports only the command that is invoked, to keep startup fast."""

    def __init__(self, *args: object, lazy: Mapping[str, tuple[str, str]], **kwargs: object) -> None:
        super().__init__(*args, **kwargs)  # type: ignore[arg-type]
        self._lazy = lazy
        _add_global_options(self, is_root=True)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> "list[CompletionItem]":
        """Complete command and option names without importing any command."""
        from click.shell_completion import CompletionItem  # noqa: PLC0415  needed only for completion

        commands = [
            CompletionItem(name, help=explanation)
            for name, (_, explanation) in self._lazy.items()
            if name.startswith(incomplete)
        ]
        return commands + click.Command.shell_complete(self, ctx, incomplete)

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002  click's signature
        """Return the command names in help order."""
        return list(self._lazy)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002  click's signature
        """Import and return the command, or return None for an unknown name."""
        if cmd_name not in self._lazy:
            return None
        module, _ = self._lazy[cmd_name]
        return import_command(module, cmd_name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        """Write the command list of `--help` without importing any command."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, explanation) for name, (_, explanation) in self._lazy.items()])


def import_command(module: str, name: str) -> click.Command:
    """Import a command from its module, where hyphens in its name are underscores."""
    command = getattr(import_module(module), name.replace("-", "_"))
    assert isinstance(command, click.Command)
    return command


def _add_global_options(command: click.Command, *, is_root: bool) -> None:
    own = {name for parameter in command.params for name in parameter.opts}
    command.params.extend(option for option in global_options(is_root=is_root) if own.isdisjoint(option.opts))


def _store_bootstrap(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
    """Store the address without a `kafka://` prefix, so that the Python API's URLs work here too."""
    _store(context, parameter, value and value.removeprefix("kafka://"))
    context.ensure_object(Settings).has_bootstrap |= bool(value) and _is_flag(context, "bootstrap")


def _store_command_config(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
    _store(context, parameter, value)
    context.ensure_object(Settings).has_command_config |= bool(value) and _is_flag(context, "command_config")


def _is_flag(context: click.Context, name: str) -> bool:
    return context.get_parameter_source(name) is not click.core.ParameterSource.ENVIRONMENT


def _store_assignments(context: click.Context, _parameter: click.Parameter, value: tuple[str, ...]) -> None:
    context.ensure_object(Settings).assignments += value


def _store_timeout(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
    if value is not None:
        from exactlog.cli.formats.durations import parse_timeout_ms  # noqa: PLC0415  keeps startup fast

        _store(context, parameter, parse_timeout_ms(value))


def _store_output(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
    """Store the format. With raw values or CSV, errors are text, as they are with a table."""
    if value:
        settings = context.ensure_object(Settings)
        settings.is_raw, settings.is_csv = value == "raw", value == "csv"
        _store(context, parameter, "table" if settings.is_raw or settings.is_csv else value)


def _store(context: click.Context, parameter: click.Parameter, value: object) -> None:
    settings = context.ensure_object(Settings)
    if value and parameter.name is not None:
        setattr(settings, parameter.name, value)
