"""Names the topics that an export leaves out only because a listing hides them from its user."""

import logging
from collections.abc import Collection, Mapping
from contextlib import closing

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.export.table.target import ExportTarget
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.read.unlisted_topics import UnlistedTopics

_log = logging.getLogger("exactlog.pipeline")


class HiddenTopicWatch:
    """The topics that one run knows from its tables and its earlier passes.

    Attributes:
        is_needed: whether a topic can be hidden. A directory hides none, and the denial of a named topic is an error.
    """

    def __init__(self, options: ReadOptions) -> None:
        self.is_needed = options.connection is not None and not options.topics
        self._options = options
        self._topic_ids: dict[str, str | None] = {}
        self._unlisted = UnlistedTopics(_log.warning)

    def add(self, topic_ids: Mapping[str, str | None]) -> None:
        self._topic_ids.update(topic_ids)

    def check(self, listed: Collection[str]) -> None:
        """Warn once of each known topic that is neither listed nor deleted."""
        self._unlisted.note_listed(listed)
        unlisted = {topic: self._topic_ids[topic] for topic in self._topic_ids.keys() - set(listed)}
        unlisted = {topic: topic_id for topic, topic_id in unlisted.items() if self._options.selects_topic(topic)}
        if unlisted and self.is_needed:
            with closing(open_source(self._options)) as source:
                self._unlisted.warn_of_hidden(source, unlisted, effect="its new records are not exported")


def topics_stored_in(target: ExportTarget) -> dict[str, str | None]:
    """Return the topics of a table. An unreadable one has none, because it may be another program's."""
    try:
        return target.stored_topics()
    except (ExactlogError, OSError) as error:
        _log.info("the export cannot check a table for hidden topics: %s", error)
        return {}
