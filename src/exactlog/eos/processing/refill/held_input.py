"""Finds the input that a refill would handle later than its timestamp, so that no timeout overtakes it.

A partition keeps its order, so a payment from a clock that is 45 minutes fast holds back the punctual payments behind
it. In the first run, their timeouts followed them, because a timeout waits for all input that has arrived. The merge
corrects only a few such records in a row, and sees only what fits in memory. So a refill with timeouts reads its input
twice.
"""

from collections.abc import Mapping
from contextlib import closing
from math import inf
from typing import Final

from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.records import partition_of
from exactlog.eos.processing.refill.reader import RangeReader
from exactlog.eos.runtime.admin import TopicAdmin

_STEP_MS: Final = 1_000
"""The holds that end within one such step are joined, because jitter can cause one for each record."""


def held_spans(job: ProcessorJob, admin: TopicAdmin, ranges: Mapping[PartitionKey, range]) -> list[tuple[int, int]]:
    """Return pairs of times: when a held record may have arrived, and where the merge places it at the latest."""
    delays = job.options.delays
    undelayed = {each: offsets for each, offsets in ranges.items() if offsets and delays.delay_ms(each[0]) is None}
    if not undelayed or not any(offsets for (topic, _), offsets in ranges.items() if topic in delays.topics_ms):
        return []
    # A record arrived after the one that holds it, whose clock was at most this far ahead. Older ones were just late.
    configs = admin.readable_configs({topic for topic, _ in undelayed})
    ahead_ms = {topic: float(each.get("message.timestamp.after.max.ms", inf)) for topic, each in configs.items()}
    peaks_ms: dict[PartitionKey, int] = {}
    spans: dict[int, tuple[int, int]] = {}
    with closing(RangeReader(job, undelayed, delays.due_ms)) as reader:
        while reader.unfinished and not job.is_stopping:
            for record in reader.read():
                partition, time_ms = partition_of(record), record.timestamp()[1]
                if time_ms >= (peak_ms := peaks_ms.get(partition, time_ms)):
                    peaks_ms[partition] = time_ms
                    continue
                arrived_ms = int(max(time_ms, peak_ms - ahead_ms.get(partition[0], inf)))
                first_ms, last_ms = spans.get(peak_ms // _STEP_MS, (arrived_ms, peak_ms))
                spans[peak_ms // _STEP_MS] = min(first_ms, arrived_ms), max(last_ms, peak_ms)
            job.waits.stall.note_progress()
    return list(spans.values())
