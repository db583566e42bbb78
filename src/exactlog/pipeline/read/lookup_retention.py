"""Finds out whether a lookup topic will lose keys that a stream still needs.

A customer's record is written once and joined for years, but a retention deletes it. The join then finds no row for
that customer, which looks like an unknown customer and not like an error.
"""

import shlex
from collections.abc import Mapping
from contextlib import closing
from typing import Final

from exactlog.core.model.authorization import Operation
from exactlog.core.model.ids import TopicPartition
from exactlog.core.security.needs import on_topic
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source_factory import open_source

_LIMITS: Final = ("retention.ms", "retention.bytes")


def retention_warning(options: ReadOptions, partition: TopicPartition) -> str | None:
    """Return a warning if the partition's topic deletes records by age or size, or if that is unknown."""
    with closing(open_source(options)) as source:
        settings = source.topic_settings(partition)
    if not settings and not isinstance(source, PathSource):
        need = on_topic(Operation.DESCRIBE_CONFIGS, partition.topic)
        return f"cannot check that a stream's lookup topic keeps its records: the user needs {need}"
    if "delete" not in settings.get("cleanup.policy", "delete"):
        return None
    limits = _limits(settings)
    if not limits:
        return None
    address = "" if options.connection is None else f" -b {shlex.quote(options.connection.bootstrap)}"
    return (
        f"a stream uses topic {partition.topic} as a lookup, but that topic deletes old records ({limits}), and a join "
        f"then no longer finds their keys. To keep them, run `exactlog topic alter {partition.topic} "
        f"-c retention.ms=-1 -c retention.bytes=-1{address}`. If every record has a key, -c cleanup.policy=compact "
        "keeps just the newest record of each key instead."
    )


def _limits(settings: Mapping[str, str]) -> str:
    return ", ".join(f"{name}={settings[name]}" for name in _LIMITS if int(settings.get(name, -1)) >= 0)
