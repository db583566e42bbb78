"""Warns about written rows whose timestamps are already past their topic's retention.

Retention goes by the records' timestamps, not by the time of the write. So the broker can delete a backfill at its next
retention check, minutes after the job has reported success.
"""

import shlex
from collections import Counter
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.client.ports import TopicDescription
from exactlog.core.log.expired_writes import RECENT_MS, expiry_age_ms
from exactlog.core.model.authorization import Operation
from exactlog.core.security.needs import on_topic

if TYPE_CHECKING:
    from exactlog.pipeline.write.encode import Int64s

_KAFKA_RETENTION_MS: Final = 7 * 24 * 3_600_000
"""Apache Kafka's default. If a topic's settings are hidden, rows of this age are reported as unchecked."""


class ExpiredRows(Struct, frozen=True):
    """The number of one task's rows that are past a topic's `retention_ms`, which is None if it may not be read."""

    topic: str
    retention_ms: int | None
    count: int


class ExpiredRowCounter:
    """Counts the expired rows of one task. It calls `describe` once for each topic that gets an old row."""

    def __init__(self, describe: Callable[[str], TopicDescription], *, now_ms: int) -> None:
        self._describe = describe
        self._now_ms = now_ms
        self._retentions_ms: dict[str, int | None] = {}
        self._counts: Counter[str] = Counter()

    def add(self, topic: str, timestamps_ms: "Int64s") -> None:
        ages_ms = self._now_ms - timestamps_ms[timestamps_ms >= 0]  # A copied record may have no timestamp.
        if not (ages_ms > RECENT_MS).any():
            return
        if topic not in self._retentions_ms:
            self._retentions_ms[topic] = expiry_age_ms(
                {each.name: each.value for each in self._describe(topic).configs}
            )
        retention_ms = self._retentions_ms[topic]
        limit_ms = _KAFKA_RETENTION_MS if retention_ms is None else retention_ms
        if limit_ms >= 0:
            self._counts[topic] += int((ages_ms > limit_ms).sum())

    def result(self) -> tuple[ExpiredRows, ...]:
        return tuple(ExpiredRows(topic, self._retentions_ms[topic], n) for topic, n in self._counts.items() if n)


def warn_of_expired_rows(expired: Iterable[ExpiredRows], warn: Callable[[str], None], *, bootstrap: str) -> None:
    """Warn once for each topic, with the total of all tasks."""
    totals: Counter[tuple[str, int | None]] = Counter()
    for each in expired:
        totals[each.topic, each.retention_ms] += each.count
    for (topic, retention_ms), count in totals.items():
        if retention_ms is None:
            need = on_topic(Operation.DESCRIBE_CONFIGS, topic)
            warn(f"cannot check that no retention deletes {count} row(s) older than 7 days: the user needs {need}")
            continue
        limit = f"its retention (retention.ms={retention_ms})"
        command = f"exactlog topic alter {topic} -c retention.ms=-1 -b {shlex.quote(bootstrap)}"
        warn(
            f"{count} row(s) written to topic {topic} have timestamps older than {limit}, so the broker may delete "
            f"them within minutes; to keep them, run `{command}` now"
        )
