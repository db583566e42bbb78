"""The flush modes, and the settings of a partition log."""

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.deltalog.commit_format import TableMetadata
from exactlog.core.log.retention import UNLIMITED, Retention
from exactlog.core.model.limits import INDEX_INTERVAL_BYTES, SEGMENT_BYTES_MAX


class FlushMode(StrEnum):
    """When appended data is made durable (`flush.mode`)."""

    COMMIT = "commit"
    """Every group commit is synced before it is acknowledged, so acknowledged data survives a power cut."""
    INTERVAL = "interval"
    """Data is acknowledged when it is in the page cache, and synced every `flush.interval.ms`."""
    NONE = "none"
    """Data is acknowledged when it is in the page cache, as in Apache Kafka. It is synced only before a checkpoint."""


class LogSettings(Struct, frozen=True):
    """The topic and node settings that apply to one partition log."""

    node_id: int = 1
    leader_epoch: int = 0
    flush_mode: FlushMode = FlushMode.COMMIT
    is_journaled: bool = False
    """Whether data becomes durable in the commit journal first, and in the partition's own files later."""
    segment_bytes: int = SEGMENT_BYTES_MAX
    segment_ms: int = 2**63 - 1
    """A segment rolls when a batch's timestamp is more than this much later than that of its first batch."""
    followed_retention: Retention = UNLIMITED
    """The parts of the topic's retention that limit its segments, because the user has not set those limits."""
    checkpoint_interval: int = 10
    """A checkpoint is due every this many versions."""
    checkpoint_min_interval_ms: int = 1000
    versions_keep: int = 1000
    """How many of the newest versions keep their own commit file (`delta.versions.keep`). Older ones are packed."""
    file_delete_delay_ms: int = 60_000
    """How long the files of a removed segment are kept."""
    log_append_time: bool = False
    """Whether the broker's time replaces the producer's timestamps (`message.timestamp.type=LogAppendTime`)."""
    index_interval_bytes: int = INDEX_INTERVAL_BYTES
    topic_config: Mapping[str, str] = {}
    """The topic's explicit overrides. They are stored in the table's metadata, together with the flush mode."""
    publishes_before_ack: bool = False
    """Whether a produce waits for its version (`delta.publish.before.ack`)."""

    @property
    def publishes_in_round(self) -> bool:
        """Whether each group commit also publishes its delta version. Otherwise the publisher does so shortly after."""
        return self.flush_mode is FlushMode.COMMIT and not self.is_journaled

    def are_recorded_in(self, metadata: TableMetadata) -> bool:
        """Return whether the metadata already has these topic overrides and this flush mode."""
        set_on_topic = {name: value for name, value in metadata.config.items() if name != FLUSH_MODE_KEY}
        return set_on_topic == self.topic_config and recorded_flush_mode(metadata) is self.flush_mode

    def record_in(self, metadata: TableMetadata) -> TableMetadata:
        """Return a copy of the metadata with these topic overrides and this flush mode."""
        return replace(metadata, config={**self.topic_config, FLUSH_MODE_KEY: self.flush_mode})


FLUSH_MODE_KEY = "flush.mode"


def recorded_flush_mode(metadata: TableMetadata) -> FlushMode:
    """Return the flush mode in effect since that metadata was written. It determines what a crash may have lost."""
    return FlushMode(metadata.config.get(FLUSH_MODE_KEY, FlushMode.COMMIT))
