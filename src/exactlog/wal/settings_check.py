"""Checks that no setting of a region's topics lets the broker delete entries."""

import logging

from exactlog.client.denials import SkippedCheck
from exactlog.core.wal.region_topics import TOPIC_CONFIGS, RegionTopics, endangering_settings
from exactlog.wal.ports import WalBackend

_log = logging.getLogger(__name__)


class SettingsCheck:
    """The check of one open region. It remembers the topics whose settings were unreadable."""

    def __init__(self, backend: WalBackend, topics: RegionTopics) -> None:
        self._backend = backend
        self._unchecked = [topics.data, topics.meta]
        self._skipped = SkippedCheck()

    async def run(self) -> list[str]:
        """Return a warning for each dangerous setting of the topics that were not checked yet."""
        found = {topic: await self._backend.topic_configs(topic) for topic in self._unchecked}
        self._unchecked = [topic for topic, configs in found.items() if not configs]
        self._skipped.note(is_skipped=bool(self._unchecked))
        return [
            f"topic {topic} has {name}={value}: the broker may delete entries that are not flushed; "
            f"run `exactlog topic alter {topic} -c {name}={TOPIC_CONFIGS[name]}`"
            for topic, configs in found.items()
            for name, value in endangering_settings(configs).items()
        ]

    async def repeat_if_skipped(self) -> None:
        """Log the warnings of the topics whose settings have become readable."""
        if self._skipped.is_due:
            for finding in await self.run():
                _log.warning("%s", finding)
