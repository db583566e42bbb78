"""Notices a run that omits a value option of the earlier runs, which would write other cells for the same values.

A target stores the options of each topic as bits, in `ExportState.value_options`. Users may add or
correct an option, as the advice about corrupt values suggests. Only `unwrap` changes what a row is.
"""

from typing import Final

from exactlog.pipeline.export.table.target import SchemaDiffersError
from exactlog.pipeline.typed.value_conventions import ValueFormat

_UNWRAP: Final = 1
_FLAGS: Final = {
    _UNWRAP: "--unwrap",
    2: "--date-format",
    4: "--timestamp-format",
    8: "--time-zone",
    16: "--decimal-comma or --thousands-comma",
    32: "--null",
    64: "--registry or --schema registry",
}


def option_bits(stated: ValueFormat, *, has_registry: bool = False) -> int:
    """Return the bits of the options that are set."""
    given = (
        stated.unwrap,
        stated.date_format,
        stated.timestamp_format,
        stated.time_zone,
        stated.has_comma,
        stated.nulls,
        has_registry,
    )
    return sum(bit for bit, value in zip(_FLAGS, given, strict=True) if value)


def require_earlier_options(topic: str, *, stored: int, bits: int) -> None:
    """Raise `SchemaDiffersError` if a run omits an option that the stored bits have, or adds `unwrap`."""
    if stored & ~sum(_FLAGS):
        raise SchemaDiffersError(
            f"a newer release exported topic {topic} with an option that this release does not know",
            hint="Upgrade exactlog, or export into another directory.",
        )
    if omitted := [flag for bit, flag in _FLAGS.items() if bit & stored & ~bits]:
        raise SchemaDiffersError(
            f"earlier runs exported topic {topic} with {', '.join(omitted)}, unlike this run",
            hint="Pass the options of the earlier runs, or export into another directory.",
        )
    if bits & ~stored & _UNWRAP:
        raise SchemaDiffersError(
            f"earlier runs exported topic {topic} without --unwrap, so the target's rows are not those of the source",
            hint="Export into another directory.",
        )
