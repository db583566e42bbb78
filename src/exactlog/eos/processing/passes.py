"""Marks the retries, letters and timeouts of a worker, and finds those that a later pass has replaced.

`core.group.pass_format` has the rule. A copy of a copy names two sources: the first record of its chain, and the last.
A pass that covers either one repeats the rest of the chain. A retry topic only holds a record, so it is never a source.

A group that was deleted has also forgotten which of its retries had finished. Its pass over a retry topic therefore
starts at that topic's end, and the earlier records there run only if a current pass has made them.
"""

import logging
import zlib
from collections.abc import Sequence
from typing import Final

from exactlog.core.group.pass_format import FIRST_FORMAT_PASS, GroupOffset, Source, pass_header, sources_in
from exactlog.core.group.retry_format import Header, decode_retry_headers
from exactlog.core.group.share.dead_letter_format import redriven_for
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.delay_rules import Delays
from exactlog.eos.processing.records import Record, headers_of, partition_of, records_of
from exactlog.eos.runtime.output import Output

_logger = logging.getLogger("exactlog.eos")

_UNNAMED: Final = FIRST_FORMAT_PASS.id


class Passes:
    """The passes of one group. Only the loop's thread changes them, and it does so before a call can need them.

    Attributes:
        current: an offset with the current pass, for each of the worker's partitions and each source of its copies.
        is_new_group: whether the group had no processor's offset when the run began.
        earlier_letters: the checksums of the records that a rebuild of 2.1.0 has stored as skipped.
    """

    def __init__(self, group: str, delays: Delays) -> None:
        self.current: dict[PartitionKey, GroupOffset] = {}
        self.is_new_group = False
        self.earlier_letters: dict[tuple[str, int, int], int] = {}
        self._group = group
        self._delays = delays
        self._has_logged = False

    def sources_of(self, record: Record, headers: Sequence[Header]) -> list[Source]:
        """Return the records that have caused a copy of this group, or none for any other record."""
        is_redriven = redriven_for(headers, topic=record.topic()) == self._group
        # A record that was handed over after a rename still has the group's old name beside its sources.
        if (sources := sources_in(headers, None if is_redriven else self._group)) is not None:
            return sources
        if self._delays.step_of(record.topic()) and (retry := decode_retry_headers(headers)):
            return [Source(_UNNAMED, None, *retry[0][:3])]
        if is_redriven:  # only a whole pass is sure to cover its source
            return [Source(_UNNAMED, None, *partition_of(record), 0)]
        return []

    def sources_for(self, record: Record) -> list[Source]:
        """Return the sources of the copies that a call causes. A list counts as its first record."""
        sources = self.sources_of(record, headers_of(record) or ())
        if self._delays.step_of(record.topic()):
            return sources
        key = partition_of(record)
        own = Source(self._id_of(key) or "", self.current[key].position.topic_id, *key, records_of(record)[0].offset())
        return [*sources[:1], own]

    def mark_timeouts(self, record: Record, outputs: list[Output]) -> None:
        for index, output in enumerate(outputs):
            if output[0] in self._delays.topics_ms:
                outputs[index] = (*output[:5], [*(output[5] or ()), pass_header(self._group, self.sources_for(record))])

    def replaces(self, sources: Sequence[Source]) -> bool:
        offsets = ((self.current.get((each.topic, each.partition)), each) for each in sources)
        return any(offset is not None and offset.replaces(source) for offset, source in offsets)

    def is_replaced(self, record: Record, headers: Sequence[Header]) -> bool:
        """Return whether the group must skip a record, because it is a copy from an earlier pass."""
        if not (sources := self.sources_of(record, headers)):
            return False
        own, last = self.current.get(partition_of(record)), sources[-1]
        is_early = own is not None and own.current_pass is not None and record.offset() < own.current_pass.start
        is_forgotten = is_early and last.pass_id != self._id_of((last.topic, last.partition))
        if not is_forgotten and not self.replaces(sources):
            return False
        if not self._has_logged:
            self._has_logged = True
            _logger.warning(
                "Group %s was rewound or has started again, so it skips the retries, timeouts and redriven letters of "
                "its earlier pass, beginning at offset %d of %s-%d.",
                *(self._group, record.offset(), *partition_of(record)),
            )
        return True

    def has_earlier_letter(self, record: Record) -> bool:
        """Compare the content too, because a recreated topic has other records at the same offsets."""
        checksum = self.earlier_letters.get((*partition_of(record), record.offset()))
        if checksum is None or self._id_of(partition_of(record)) != _UNNAMED:
            return False
        return checksum == zlib.crc32(record.value() or b"", zlib.crc32(record.key() or b""))

    def _id_of(self, partition: PartitionKey) -> str | None:
        offset = self.current.get(partition)
        return None if offset is None or offset.current_pass is None else offset.current_pass.id
