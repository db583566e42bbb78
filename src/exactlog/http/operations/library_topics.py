"""Finds out whether the event journal or the WAL owns a topic, cheaply enough for a list that refreshes itself."""

import logging
from itertools import islice
from typing import Final
from weakref import WeakKeyDictionary

from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.topic_kinds import SAMPLED_RECORDS, TopicKind, kind_among
from exactlog.core.wal.region_topics import was_created_by_wal
from exactlog.http.caller import Caller
from exactlog.http.operations.log_scan import DATA_STATES, scan
from exactlog.http.operations.topics import partitions_of
from exactlog.storage.partition.lifetime import Lifetime
from exactlog.storage.partition.partition_log import PartitionLog

_logger = logging.getLogger(__name__)

_SAMPLED_PARTITIONS: Final = 3


class LibraryTopics:
    """Samples the oldest records of open partitions. A partition is read again only when those have changed."""

    def __init__(self) -> None:
        self._samples: WeakKeyDictionary[Lifetime, tuple[range, TopicKind | None]] = WeakKeyDictionary()

    def kind_of(self, caller: Caller, topic: Topic) -> TopicKind | None:
        """Return None for a plain topic, and for one whose records the caller may not read."""
        if not caller.allows(Operation.READ, ResourceType.TOPIC, topic.name):
            return None
        if was_created_by_wal(topic.name, topic.overrides):  # a cleaned region has no entry to sample
            return TopicKind.WAL
        logs = map(caller.open_log, partitions_of(topic))
        filled = (log for log in logs if log is not None and log.log_start_offset < log.high_watermark)
        return next(filter(None, map(self._sample, islice(filled, _SAMPLED_PARTITIONS))), None)

    def _sample(self, log: PartitionLog) -> TopicKind | None:
        offsets = range(log.log_start_offset, log.high_watermark)[:SAMPLED_RECORDS]
        sampled, kind = self._samples.get(log.lifetime, (None, None))
        if sampled != offsets:
            try:
                found, _ = scan(log, offsets.start, log.high_watermark, states=DATA_STATES, limit=SAMPLED_RECORDS)
            except (DamageError, DecodeError, OSError) as error:  # one topic must not break the list of all
                _logger.debug("cannot sample the records of %s: %s", log.topic_partition, error)
                return None
            kind = kind_among(log.topic_partition.topic, (each.record for each in found))
            self._samples[log.lifetime] = offsets, kind
        return kind
