"""Reports a worker's delays to its broker, which can then distinguish a waiting record from a late one.

The report is a commit to a partition that cannot exist (docs/formats/delay_report.md). So it needs only the permissions
that a worker has, and any other broker rejects it. Nothing waits for its response, and its failure changes nothing.
"""

import logging
from collections.abc import Iterable
from concurrent.futures import Future
from math import inf
from time import monotonic
from typing import Any, Final

from confluent_kafka import TopicPartition

from exactlog.core.protocol.messages.offset_commit import DELAY_REPORT_PARTITION, SCHEDULED_RUN
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.runtime.admin import TIMEOUT_S, TopicAdmin

_logger = logging.getLogger("exactlog.eos")

RENEWAL_S = 30.0
"""The broker keeps a report in memory, so it has none after a restart."""
_REJECTED_RENEWAL_S: Final = 3600.0


class DelayReporter:
    """The reports of one loop. They begin with its first assignment, because the group then exists."""

    def __init__(self, job: ProcessorJob, admin: TopicAdmin, *, is_scheduled: bool) -> None:
        self._metadata = SCHEDULED_RUN if is_scheduled else ""
        self._job = job
        self._admin = admin
        self._topics: set[str] = set()
        self._request: Future[Any] | None = None
        self._sent_at = 0.0
        self._due_at = inf

    def note_assigned(self, topics: Iterable[str]) -> None:
        """Report soon if there is a new topic. Only an assignment shows the topics of a pattern."""
        found = {*topics, *(each for each in self._job.topics if not each.startswith("^"))}
        if not found <= self._topics:
            self._topics |= found
            self._due_at = 0.0
        self.step()

    def step(self) -> None:
        if self._request is not None:
            self._check(self._request)
        if self._request is None and monotonic() >= self._due_at:
            options = self._job.options
            entries = [
                TopicPartition(topic, DELAY_REPORT_PARTITION, options.delays.delay_ms(topic) or 0, self._metadata)
                for topic in sorted(self._topics)
            ]
            self._sent_at, self._due_at = monotonic(), monotonic() + RENEWAL_S
            self._request = self._admin.begin_commit(options.group, entries)

    def _check(self, request: Future[Any]) -> None:
        if not request.done():
            if monotonic() >= self._sent_at + TIMEOUT_S:
                self._request = None
                self._admin.close()  # the only safe way to end a request to the coordinator
            return
        self._request = None
        if (error := request.exception()) is not None:
            _logger.debug("The processor cannot report its delays: %s", error)
        elif all(
            each.error and each.error.name() == "UNKNOWN_TOPIC_OR_PART" for each in request.result().topic_partitions
        ):
            self._due_at += _REJECTED_RENEWAL_S  # this broker takes no reports
