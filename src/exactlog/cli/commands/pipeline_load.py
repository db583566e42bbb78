"""`exactlog pipeline load`: write a CSV, JSON or Parquet file to a topic exactly once."""

from pathlib import Path

import click
import msgspec

from exactlog.cli.arguments.input_options import checked_input
from exactlog.cli.client import run_with_client
from exactlog.cli.commands.pipeline import connection_of
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import write_object
from exactlog.cli.progress import Progress
from exactlog.cli.settings import Command, Settings
from exactlog.core.codec.compression import Compression

_SUFFIXES = {
    ".csv": "csv",
    ".tsv": "csv",
    ".json": "json",
    ".jsonl": "jsonl",
    ".ndjson": "jsonl",
    ".parquet": "parquet",
}


@click.command(cls=Command)
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("topic")
@click.option(
    "--format",
    "file_format",
    type=click.Choice(["csv", "json", "jsonl", "parquet"]),
    help="Format of the file. Default: by its extension.",
)
@click.option("--key-field", metavar="NAME", help="JSON field or column that holds the key.")
@click.option(
    "--null", "nulls", metavar="TEXT", multiple=True, help="CSV cell that means null, such as NA; repeatable."
)
@click.option("--infer-numbers", is_flag=True, help="Write the CSV columns that hold only numbers as JSON numbers.")
@click.option("--encoding", metavar="NAME", help="Text encoding, such as windows-1252. Default: UTF-8 or UTF-16.")
@click.option("--separator", metavar="CHARACTER", help="CSV field separator. Default: detected.")
@click.option(
    "--skip-lines", type=click.IntRange(0), metavar="N", help="Lines above the CSV header. Default: detected."
)
@click.option("--new", "is_new", is_flag=True, help="Load the file although another with its name was loaded before.")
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
    help="Time limit of the load. Default: 15 minutes.",
)
@click.pass_obj
def load(
    settings: Settings,
    /,
    *,
    file: Path,
    topic: str,
    file_format: str | None,
    key_field: str | None,
    nulls: tuple[str, ...],
    infer_numbers: bool,
    encoding: str | None,
    separator: str | None,
    skip_lines: int | None,
    is_new: bool,
    compression: str,
    transaction_timeout_ms: int | None,
) -> None:
    """Write each row of a CSV, JSON or Parquet FILE to TOPIC as a JSON value, exactly once.

    The file is one transaction. Repeat the command after a failure or a kill: it writes nothing if the file is already
    loaded. It does not start Spark.
    """
    from exactlog.pipeline.spark.spark_requirements import require_arrow  # noqa: PLC0415  keeps startup fast

    require_arrow()
    from exactlog.cli.commands.pipeline_load_file import FileOptions, open_file  # noqa: PLC0415  needs Arrow
    from exactlog.pipeline.jobs.load import load_records  # noqa: PLC0415

    file_format = file_format or _SUFFIXES.get(file.suffix.lower())
    if file_format is None:
        raise InvalidUsageError(f"the name {file.name} does not show the file's format", hint="Pass --format.")
    if file_format != "csv" and (nulls or infer_numbers):
        raise InvalidUsageError("--null and --infer-numbers require --format csv")
    if file_format == "parquet" and encoding is not None:
        raise InvalidUsageError("--encoding cannot be used with a Parquet file")
    text = checked_input(
        "csv" if file_format == "csv" else "jsonl" if file_format == "jsonl" else "json",
        encoding,
        separator,
        skip_lines,
    )
    options = FileOptions(None if file_format == "parquet" else text, key_field, tuple(sorted(nulls)), infer_numbers)
    with open_file(file, options, say=settings.say) as source, Progress.of(settings, "records") as progress:
        run_with_client(settings, lambda client: client.describe_cluster())  # Report a missing broker immediately.
        report = load_records(
            source.rows(progress),
            connection=connection_of(settings),
            topic=topic,
            name=file.name,
            contents=source.fingerprint(),
            is_new=is_new,
            compression=Compression[compression.upper()],
            transaction_timeout_ms=transaction_timeout_ms,
        )
    if report.is_skipped:
        settings.say(f"{file.name} is already loaded into {topic}; nothing was written")
    elif file_format == "csv" and not infer_numbers:
        settings.say("all cells were written as text; to query numbers, give --schema to pipeline sql and export")
    write_object(msgspec.to_builtins(report), output=settings.output_of_list())
