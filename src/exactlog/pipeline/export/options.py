"""The options that decide how a table is written. The run, the target and the tasks all get this one object.

A new option is a field of both classes here, a flag in `cli/commands/pipeline_export.py`, and a line in the docstring
of `export_delta`.
"""

from collections.abc import Collection, Sequence

from msgspec import Struct

from exactlog.core.model.flags import check_flags
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.formats import CODECS
from exactlog.pipeline.read.read_options import BYTES_PER_PARTITION_DEFAULT, Archives, TransactionWait
from exactlog.pipeline.typed.value_conventions import ValueFormatArguments


class TableArguments(ValueFormatArguments, total=False):
    """The keyword arguments that every export passes on by name, to `TableOptions`, `ValueFormat` or its run."""

    archives: Archives
    compression: str | None
    lag_group: str | None
    single_writer: bool
    remove_stale_rows: bool
    wait_for_transactions: TransactionWait


class TableOptions(Struct, frozen=True, kw_only=True):
    """`export_delta` and `export_iceberg` document the options. Creating this raises `InvalidOptionError`."""

    partition_by: Sequence[str] = ()
    upsert: bool = False
    catalog: str | None = None
    accepted_losses: Collection[str] = ()
    bytes_per_task: int = BYTES_PER_PARTITION_DEFAULT
    compression: str | None = None
    single_writer: bool = False
    remove_stale_rows: bool = False

    def __post_init__(self) -> None:
        check_flags(single_writer=self.single_writer, remove_stale_rows=self.remove_stale_rows)
        if self.compression not in (None, *CODECS):
            raise InvalidOptionError(f"compression must be one of {', '.join(CODECS)}, not {self.compression!r}")
