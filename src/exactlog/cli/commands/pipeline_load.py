"""`exactlog pipeline load`: write CSV, JSON or Parquet files to a topic exactly once."""

from functools import partial
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

import click
import msgspec

from exactlog.cli.arguments.registry_option import registry_option, schema_file_option
from exactlog.cli.arguments.value_options import value_format_options
from exactlog.cli.client import run_with_client
from exactlog.cli.commands.pipeline import connection_of
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import write_object
from exactlog.cli.progress import Progress
from exactlog.cli.settings import Command, Settings
from exactlog.core.codec.compression import Compression
from exactlog.core.text.decoding import InputError
from exactlog.inputs.options import checked_input

if TYPE_CHECKING:
    from exactlog.inputs.reader import InputOptions
    from exactlog.pipeline.typed.value_conventions import ValueFormat, ValueFormatArguments

_SUFFIXES = {
    ".csv": "csv",
    ".tsv": "csv",
    ".json": "json",
    ".jsonl": "jsonl",
    ".ndjson": "jsonl",
    ".parquet": "parquet",
}
_DECODE_LATER = "Pass that option to pipeline sql or export, with --schema."


@click.command(cls=Command)
@click.argument("sources", metavar="SOURCE...", nargs=-1, required=True)
@click.argument("topic")
@click.option(
    "--format",
    "file_format",
    type=click.Choice(["csv", "json", "jsonl", "parquet"]),
    help="Format of the files. Default: by their extensions.",
)
@click.option("--key-field", metavar="NAME", help="JSON field or column that holds the key.")
@click.option("--infer-numbers", is_flag=True, help="Write the CSV columns that hold only numbers as JSON numbers.")
@click.option("--infer-types", is_flag=True, help="Like --infer-numbers, and also find booleans, dates and times.")
@click.option("--encoding", metavar="NAME", help="Text encoding, such as windows-1252. Default: UTF-8 or UTF-16.")
@click.option("--separator", metavar="CHARACTER", help="CSV field separator. Default: detected.")
@click.option(
    "--skip-lines", type=click.IntRange(0), metavar="N", help="Lines above the CSV header. Default: detected."
)
@click.option("--new", "is_new", is_flag=True, help="Load a file although another with its name was loaded before.")
@click.option(
    "-z",
    "--compression",
    type=click.Choice([codec.name.lower() for codec in Compression]),
    default="none",
    help="Compression codec.",
)
@click.option(
    "--transaction-timeout-ms",
    type=click.IntRange(1),
    metavar="MS",
    help="Time limit for one file. Default: 15 minutes.",
)
@registry_option("Schema registry with which to write the values as Avro.")
@schema_file_option("value")
@click.pass_obj
@partial(value_format_options, reads=False)
def load(
    settings: Settings,
    /,
    *,
    sources: tuple[str, ...],
    topic: str,
    file_format: str | None,
    key_field: str | None,
    value_format: "ValueFormatArguments",
    infer_numbers: bool,
    infer_types: bool,
    encoding: str | None,
    separator: str | None,
    skip_lines: int | None,
    is_new: bool,
    compression: str,
    transaction_timeout_ms: int | None,
    registry: str | None,
    value_schema: str | None,
) -> None:
    """Write each row of CSV, JSON or Parquet files to TOPIC as a JSON or Avro value, exactly once.

    A SOURCE is a file, a directory or a pattern such as 'logs/**/*.csv.gz', on this machine or at s3://BUCKET/KEY. Each
    file is one transaction. Repeat the command after a failure or a kill: it skips the files that are already loaded.
    It does not start Spark.
    """
    from exactlog.pipeline.spark.spark_requirements import require_arrow  # noqa: PLC0415  keeps startup fast

    require_arrow()
    from exactlog.pipeline.load.file_reader import FileOptions, avro_target, open_file  # noqa: PLC0415  needs Arrow
    from exactlog.pipeline.load.loaded_files import LoadReport, load_records  # noqa: PLC0415
    from exactlog.pipeline.load.sources import find_files  # noqa: PLC0415
    from exactlog.pipeline.typed.value_conventions import ValueFormat  # noqa: PLC0415

    stated = ValueFormat(**value_format)
    if Path(topic.lower().removesuffix(".gz")).suffix in _SUFFIXES and Path(topic).is_file():
        raise InvalidUsageError(f"the last argument, {topic}, is a file", hint="Name the topic after the files.")
    avro = avro_target(registry, topic, value_schema, timeout_ms=settings.timeout_ms)
    files = find_files(sources)
    formats = [file_format or _format_of(file.name) for file in files]
    _check_notation(stated, formats, infers=infer_numbers or infer_types)
    names = {file.name for file in files}
    texts = {name: _text_options(name, encoding, separator, skip_lines) for name in formats}
    run_with_client(settings, lambda client: client.describe_cluster())  # Report a missing broker immediately.
    records = skipped = 0
    advice: dict[str, None] = {}
    for done, (file, name) in enumerate(zip(files, formats, strict=True)):
        options = FileOptions(texts[name], key_field, stated, infer_numbers, infer_types, avro)
        say = partial(_say_of_file, settings, file.name) if len(files) > 1 else settings.say
        try:
            with open_file(file, options, say=say) as opened, Progress.of(settings, "records") as progress:
                report = load_records(
                    opened.rows(progress),
                    connection=connection_of(settings),
                    topic=topic,
                    name=file.name,
                    contents=opened.fingerprint(),
                    aliases=file.aliases - names,
                    folders=file.folders,
                    is_new=is_new,
                    compression=Compression[compression.upper()],
                    transaction_timeout_ms=transaction_timeout_ms,
                )
        except (InputError, InvalidUsageError) as error:
            if len(files) == 1:
                raise
            hint = f"{error.hint} The {done} file(s) before it are loaded, and a repeated command skips them.".strip()
            raise InvalidUsageError(f"{file.name}: {error}", hint=hint) from error
        records, skipped = records + report.records, skipped + report.is_skipped
        if report.is_skipped:
            settings.say(f"{file.name} is already loaded into {topic}; nothing was written")
        else:
            advice |= dict.fromkeys(opened.advice())
            if len(files) > 1:
                say(f"loaded {report.records} record(s)")
    has_text_numbers = "csv" in formats and not (infer_numbers or infer_types or stated.has_comma or avro)
    _say_advice(settings, list(advice), has_text_numbers=has_text_numbers and skipped < len(files))
    total = LoadReport(topic, records, is_skipped=skipped == len(files), files=len(files), skipped_files=skipped)
    write_object(msgspec.to_builtins(total), output=settings.output_of_list())


def _check_notation(stated: "ValueFormat", formats: list[str], *, infers: bool) -> None:
    if (stated.timestamp_format or "").startswith("epoch-"):
        raise InvalidUsageError("load cannot detect which numbers are times", hint=_DECODE_LATER)
    if set(formats) != {"csv"} and (infers or not stated.is_default):
        raise InvalidUsageError(
            "the options for types, dates, numbers and nulls require --format csv", hint=_DECODE_LATER
        )


def _say_advice(settings: Settings, advice: list[str], *, has_text_numbers: bool) -> None:
    if has_text_numbers:
        settings.say(
            "numbers were written as text; give --schema to pipeline sql and export, or load with --infer-types"
        )
    for line in advice:
        settings.say(line)
    if advice:
        settings.say("pipeline sql and export take these options too, with --schema, so no second load is needed")


def _format_of(name: str) -> str:
    file_format = _SUFFIXES.get(PurePosixPath(name).suffix.lower())
    if file_format is None:
        raise InvalidUsageError(
            f"the name {name} does not show the file's format",
            hint="Pass --format, or select the other files with a pattern such as '*.csv'.",
        )
    return file_format


def _text_options(
    file_format: str, encoding: str | None, separator: str | None, skip_lines: int | None
) -> "InputOptions | None":
    """Check the options for a format, and return how to read its text. Return None for Parquet."""
    if file_format == "parquet" and encoding is not None:
        raise InvalidUsageError("--encoding cannot be used with a Parquet file")
    text = checked_input(
        "csv" if file_format == "csv" else "jsonl" if file_format == "jsonl" else "json",
        encoding,
        separator,
        skip_lines,
    )
    return None if file_format == "parquet" else text


def _say_of_file(settings: Settings, name: str, line: str) -> None:
    settings.say(f"{name}: {line}")
