"""Creates, finds and checks a group's retry topics.

A retry is a whole copy of its record, so it should expire with the input. A refill, however, needs the copy for as long
as it can read the original, and the copy must outlast its own wait. So a retry topic keeps its records for the inputs'
longest retention plus all steps.
"""

import logging
from collections.abc import Mapping
from math import isclose
from typing import Final

from exactlog.core.model.errors import ConfigError
from exactlog.eos.processing.delay_rules import Delays
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.options import ProcessorOptions
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.settings import NAME

_logger = logging.getLogger("exactlog.eos")

_UNLIMITED: Final = -1
_RETENTION_MS_MAX: Final = 2**63 - 1
_RETENTION_TOLERANCE: Final = 0.1


def prepare_retry_topics(job: ProcessorJob, admin: TopicAdmin) -> None:
    """Create the topics of the steps, and add all of the group's retry topics to the input. Raises `ConfigError`.

    Records may still wait in the topics of removed steps, so every run reads those too.
    """
    delays = job.options.delays
    own = [delays.retry_topic(step + 1) for step in range(len(delays.steps_ms))]
    retention_ms = _retention_ms(job.options, admin) if own else None
    for topic in own:
        admin.prepare_retry_topic(topic, retention_ms=_UNLIMITED if retention_ms is None else retention_ms)
    found = own.copy()
    while (later := find_retry_topic(delays, admin, step=len(found) + 1)) is not None:
        found.append(later)
    for topic, configs in (admin.readable_configs(found) if found else {}).items():
        if is_compacted(configs):
            raise ConfigError(
                f"the retry topic {topic} is compacted, so a retry can delete an earlier one of its key that waits",
                hint=f"Run `exactlog topic alter {topic} -c cleanup.policy=delete`.",
            )
        is_first_run = topic not in job.retry_topics
        if is_first_run and retention_ms is not None and not _has_retention(configs, retention_ms, delays):
            _logger.warning(
                "The retry topic %s has retention.ms=%s. To keep its copies as long as the input keeps the originals, "
                "run `exactlog topic alter %s -c retention.ms=%d`.",
                *(topic, configs["retention.ms"], topic, retention_ms),
            )
    job.retry_topics = found


def find_retry_topic(delays: Delays, admin: TopicAdmin, *, step: int) -> str | None:
    """Return a step's topic if it exists. Ask by name, because a list of all topics is slow on a large cluster."""
    topic = delays.retry_topic(step)
    return topic if NAME.fullmatch(topic) and admin.is_visible(topic) else None


def _retention_ms(options: ProcessorOptions, admin: TopicAdmin) -> int | None:
    """Return the retention for the retry topics, or None if that of an input is unknown."""
    inputs = {each for each in options.topics if not options.delays.step_of(each)}
    if not inputs or any(each.startswith("^") for each in inputs):
        return None
    found = admin.readable_configs(inputs)
    if found.keys() != inputs:
        return None
    limits = [
        _UNLIMITED if is_compacted(each) else int(each.get("retention.ms", _UNLIMITED)) for each in found.values()
    ]
    return _UNLIMITED if min(limits) < 0 else min(max(limits) + sum(options.delays.steps_ms), _RETENTION_MS_MAX)


def _has_retention(configs: Mapping[str, str], wanted_ms: int, delays: Delays) -> bool:
    """Allow the small difference that a changed step causes, but never less than the input's retention."""
    actual_ms = int(configs.get("retention.ms", wanted_ms))
    return isclose(actual_ms, wanted_ms, rel_tol=_RETENTION_TOLERANCE) and actual_ms >= wanted_ms - sum(delays.steps_ms)


def is_compacted(configs: Mapping[str, str]) -> bool:
    return "compact" in configs.get("cleanup.policy", "")
