"""Gives a batch's records the timestamps by which a `Processor` restores their order across topics.

A processor merges partitions by timestamp, so two rows that must keep their order must not tie. But a timestamp has to
stay near the time of publishing, because timeouts and watermarks rely on it. So a batch starts at the present, and each
row gets a *step*, which is a number of milliseconds after that. Steps are scarce, because the batch commits only once
the clock has reached its last one: a processor would count a future time as now.

Steps never fall within a topic, because a partition's first record holds back the others in the merge.
"""

from collections.abc import Sequence
from typing import Final

from exactlog.eos.outbox.tables import Row

STEPS_MAX: Final = 250
_SPARE_STEPS: Final = 20
"""Up to here, every change of topic takes a step, so a small batch keeps the order of all its keys."""
_PERIOD_MS: Final = 500
"""Rows of different periods never tie. That covers commits a second apart, even if one of them was slow."""


def steps_of(rows: Sequence[Row]) -> list[int]:
    """Return the step of each row. The list ends early if a row would exceed `STEPS_MAX`."""
    steps: list[int] = []
    of_topic: dict[str, int] = {}
    of_key: dict[bytes, tuple[str, int]] = {}
    has_several_topics = len({row[2] for row in rows}) > 1
    highest = step = -1
    lowest, last_period, last_topic = 0, None, None
    for _, created_ms, topic, key, _, _ in rows:
        if (period := created_ms // _PERIOD_MS) != last_period or (topic != last_topic and highest < _SPARE_STEPS):
            step = lowest = highest + 1
        last_period, last_topic = period, topic
        if has_several_topics:
            step = max(lowest, of_topic.get(topic, 0))
            if key is not None:
                earlier_topic, earlier_step = of_key.get(key, (topic, 0))
                step = max(step, earlier_step + (earlier_topic != topic))
                of_key[key] = (topic, step)
            of_topic[topic] = step
        if step > highest:
            if step > STEPS_MAX:
                break
            highest = step
        steps.append(step)
    return steps
