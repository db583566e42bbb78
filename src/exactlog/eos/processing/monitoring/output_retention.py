"""Warns of a processor's output that is already past its topic's retention."""

import logging
import threading
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from contextlib import closing
from time import time_ns
from typing import Any

from confluent_kafka import KafkaException

from exactlog.core.log.expired_writes import RECENT_MS, ExpiryWatch
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.output import CURRENT_TIME, Output

_logger = logging.getLogger("exactlog.eos")


class OutputRetention:
    """Looks up retentions in a thread with a client of its own, which both exist only while a lookup is due."""

    def __init__(self, admin_settings: Mapping[str, Any]) -> None:
        self._settings = admin_settings
        self._lock = threading.Lock()  # for the watch and the queue
        self._watch = ExpiryWatch(admin_settings.get("bootstrap.servers"))
        self._queue: deque[str] = deque()  # the thread runs until it has emptied this
        self._thread: threading.Thread | None = None

    def note(self, outputs: Sequence[Output]) -> None:
        """Check committed output. This returns immediately."""
        now_ms = time_ns() // 1_000_000
        recent_ms = now_ms - RECENT_MS
        old: defaultdict[str, list[int]] = defaultdict(list)
        for topic, _, _, _, timestamp_ms, _ in outputs:
            if CURRENT_TIME < timestamp_ms < recent_ms:
                old[topic].append(int(timestamp_ms))
        with self._lock:
            was_idle = not self._queue
            self._queue += [topic for topic in old if self._watch.note_written(topic, old[topic], now_ms=now_ms)]
            if was_idle and self._queue:
                self._start_thread()

    def close(self) -> None:
        """Wait for the lookups, because a short run would otherwise end before its warning."""
        if self._thread is not None and self._thread.is_alive():
            self._thread.join()

    def _start_thread(self) -> None:
        self._thread = threading.Thread(target=self._serve, name="exactlog-retention", daemon=True)
        try:
            self._thread.start()
        except RuntimeError as error:  # the process has reached its limit of threads, or is exiting
            _logger.debug("The processor cannot read the retention of its output: %s", error)
            while self._queue:
                self._watch.note_settings(self._queue.popleft(), {})

    def _serve(self) -> None:
        while True:
            with self._lock:
                topics = list(self._queue)
            found = self._look_up(topics)
            with self._lock:
                for topic in topics:
                    self._queue.popleft()
                    if (warning := self._watch.note_settings(topic, found.get(topic, {}))) is not None:
                        _logger.warning("%s", warning)
                if not self._queue:
                    return

    def _look_up(self, topics: Sequence[str]) -> Mapping[str, Mapping[str, str]]:
        try:
            with closing(TopicAdmin(self._settings)) as admin:
                return admin.readable_configs(topics)
        except KafkaException as error:
            _logger.debug("The processor cannot read the retention of its output: %s", error)
            return {}
