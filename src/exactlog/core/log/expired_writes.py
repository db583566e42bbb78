"""Finds written records that are already past their topic's retention.

A record's age comes from its timestamp, and not from the time of the write. So the broker can delete a copy of old
records at its next retention check, minutes after it has acknowledged them.
"""

import shlex
from collections.abc import Iterable, Mapping
from typing import Final

from exactlog.core.model.time_units import RECENT_S

RECENT_MS: Final = 60_000
"""A client does not check newer records, so that a writer which keeps up sends no further request."""
LOOKUP_INTERVAL_MS: Final = 300_000
"""How long a client trusts a retention that keeps its records, or a lookup that has failed."""


def oldest_age_ms(timestamps_ms: Iterable[int], *, now_ms: int) -> int:
    """Return the age of the oldest record. Retention ignores a missing timestamp, and one that is in seconds."""
    return now_ms - min((each for each in timestamps_ms if each >= 0 and each not in RECENT_S), default=now_ms)


def expiry_age_ms(settings: Mapping[str, str | None]) -> int | None:
    """Return the age at which a written timestamp expires, -1 if it never does, or None if that is unknown."""
    retention_ms = settings.get("retention.ms")
    if retention_ms is None:
        return None
    policy = settings.get("cleanup.policy")
    deletes = policy is None or "delete" in policy
    keeps_timestamps = settings.get("message.timestamp.type") != "LogAppendTime"
    return int(retention_ms) if deletes and keeps_timestamps else -1


def expiry_warning(topic: str, retention_ms: int, *, bootstrap: str | None = None) -> str:
    options = ["-c", "retention.ms=-1", *(["-b", bootstrap] if bootstrap else [])]
    arguments = [*options, "--", topic] if topic.startswith("-") else [topic, *options]
    command = shlex.join(["exactlog", "topic", "alter", *arguments])
    return (
        f"topic {topic} is getting records with timestamps older than its retention (retention.ms={retention_ms}), so "
        f"the broker may delete them within minutes; to keep them, run `{command}` now"
    )


class ExpiryWatch:
    """Decides when a client looks up a topic's settings, and warns at most once for each topic.

    A write never waits for the lookup, so records can arrive while it runs. Its result applies to those too. Only a
    new lookup causes a warning, because the user may have raised the retention since the last one.
    """

    def __init__(self, bootstrap: str | None = None) -> None:
        self._bootstrap = bootstrap
        self._warned: set[str] = set()
        self._pending_ages_ms: dict[str, int] = {}  # of the oldest record of each topic whose lookup is running
        self._limits_ms: dict[str, int] = {}
        self._due_ms: dict[str, int] = {}

    def note_written(self, topic: str, timestamps_ms: Iterable[int], *, now_ms: int) -> bool:
        """Return whether the caller must look up the topic's settings, and then call `note_settings`."""
        if topic in self._warned or (age_ms := oldest_age_ms(timestamps_ms, now_ms=now_ms)) <= RECENT_MS:
            return False
        if topic in self._pending_ages_ms:
            self._pending_ages_ms[topic] = max(age_ms, self._pending_ages_ms[topic])
            return False
        is_expired = 0 <= self._limits_ms.get(topic, -1) < age_ms
        if not is_expired and now_ms < self._due_ms.get(topic, now_ms):
            return False
        self._pending_ages_ms[topic] = age_ms
        self._due_ms[topic] = now_ms + LOOKUP_INTERVAL_MS
        return True

    def note_settings(self, topic: str, settings: Mapping[str, str | None]) -> str | None:
        """Return the warning, if one is due. The settings are empty if the lookup has failed or was denied."""
        age_ms = self._pending_ages_ms.pop(topic)
        found_ms = expiry_age_ms(settings)
        limit_ms = self._limits_ms[topic] = -1 if found_ms is None else found_ms
        if not 0 <= limit_ms < age_ms:
            return None
        self._warned.add(topic)
        return expiry_warning(topic, limit_ms, bootstrap=self._bootstrap)
