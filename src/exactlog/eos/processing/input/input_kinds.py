"""Warns if a processor reads the records of event journals or of a WAL, which are not the application's data."""

import logging
from collections.abc import Iterable

from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.topic_kinds import TopicSampler, read_warning
from exactlog.eos.processing.input.partition import PartitionState
from exactlog.eos.processing.records import headers_of

_log = logging.getLogger("exactlog.eos")


def warn_of_library_topics(sampler: TopicSampler, partitions: Iterable[PartitionState]) -> None:
    """Examine the records that wait for the handler, in each topic whose sample is not complete."""
    for partition in partitions:
        topic, _ = partition.key
        if partition.unhandled and sampler.wants(topic):
            messages = (each for pending in partition.unhandled for each in (pending.record, *(pending.rest or ())))
            records = (NewRecord(None, each.key(), tuple(headers_of(each) or ())) for each in messages)
            if (kind := sampler.sample(topic, records)) is not None:
                _log.warning("%s", read_warning(topic, kind))
