"""Decodes single batches of a source in Python, for the few cases in which their headers do not suffice."""

from collections.abc import Iterator

from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.record.control_record_format import decode_marker
from exactlog.core.record.record_format import Record, records_of
from exactlog.pipeline.read.source import VisibleBatch


def visible_records(batch: VisibleBatch) -> Iterator[Record]:
    """Yield the records of a batch that are within its slice."""
    return (
        each for each in records_of(batch.header, batch.records) if batch.start_offset <= each.offset < batch.end_offset
    )


def is_commit(batch: VisibleBatch) -> bool | None:
    """Return whether a control batch commits or aborts, or None if it is not a transaction marker."""
    try:
        marker = next(map(decode_marker, visible_records(batch)), None)
    except DecodeError as error:
        raise DamageError(f"the control batch at offset {batch.header.base_offset} is malformed: {error}") from error
    return None if marker is None else marker.is_commit
