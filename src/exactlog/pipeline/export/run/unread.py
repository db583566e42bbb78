"""Counts the committed records that a table lacks at the end of a run.

An export ends at the last stable offset, so its `offset_lag` is 0 even if an open transaction hides committed records.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from msgspec import Struct

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.hidden_records import COUNTED_OFFSETS_MAX, Extents, OpenTransaction, open_transactions
from exactlog.pipeline.read.lost_records import GuardedSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice

if TYPE_CHECKING:
    from exactlog.pipeline.read.broker_source import BrokerSource
    from exactlog.pipeline.read.path_source import PathSource


class Unread(Struct, frozen=True):
    """`ExportReport` describes these. The defaults stand for a log that could not be read."""

    count: int | None = None
    is_exact: bool = False
    open_transactions: tuple[OpenTransaction, ...] = ()


def count_unread(
    source: "BrokerSource | PathSource", options: ReadOptions, extents: Extents, reached: Mapping[TopicPartition, int]
) -> Unread:
    """Count the records from the offsets that a table has reached, to the end of the log."""
    guarded = GuardedSource(source, fail_on_data_loss=False, report=lambda _: None)  # The next run reports a loss.
    hiding = open_transactions(source, options, extents)
    count, is_exact = sum(each.unread for each in hiding), all(each.unread_is_exact for each in hiding)
    for name, extent in extents.items():
        start = max(extent.start_offset, reached.get(name, 0))
        if (offsets := extent.stable_offset - start) <= 0:
            continue
        piece = Slice(*name, start, extent.stable_offset, extent.version, cutoff=extent.cutoff)
        if offsets <= COUNTED_OFFSETS_MAX or source.counts_from_headers([piece]):
            count += guarded.count_rows(piece)
        else:
            count, is_exact = count + offsets, False
    return Unread(count, is_exact, tuple(hiding))
