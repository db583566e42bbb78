"""Topic configuration keys, with their validation and description.

Names, types, defaults and ranges follow "Topic Configs" in the documentation of Apache Kafka 4.4. The exception is
`segment.bytes`, which may be as low as 14, as in Kafka 3.9, so that tests can roll segments quickly.
"""

from collections.abc import Iterable, Mapping
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.config.definition import (
    LONG_MAX,
    Between,
    ConfigEntry,
    ConfigKey,
    ConfigSource,
    ConfigSynonym,
    ConfigType,
    ConfigValue,
    InvalidConfig,
    OneOf,
    format_config_value,
    index_config_keys,
    parse_config_value,
    unknown_key_hint,
)
from exactlog.core.model import limits

DAY_MS: Final = 24 * 60 * 60 * 1000
SEGMENT_BYTES_LEAST: Final = 14
_JAVA_ARRAY_MAX: Final = 2**31 - 9

TimestampTypeName = Literal["CreateTime", "LogAppendTime"]

TOPIC_CONFIG_KEYS: Final = (
    ConfigKey(
        name="cleanup.policy",
        type=ConfigType.LIST,
        default=("delete",),
        valid=OneOf(("compact", "delete")),
        documentation="`delete` removes old segments by retention. `compact` requires keys, and keeps the newest "
        "record per key.",
        acts=True,
        broker_key="log.cleanup.policy",
    ),
    ConfigKey(
        name="compression.gzip.level",
        type=ConfigType.INT,
        default=-1,
        valid=Between(-1, 9),
        documentation="The level at which the broker recompresses batches if `compression.type` is `gzip`.",
        acts=True,
        broker_key="compression.gzip.level",
    ),
    ConfigKey(
        name="compression.lz4.level",
        type=ConfigType.INT,
        default=9,
        valid=Between(1, 17),
        documentation="The level at which the broker recompresses batches if `compression.type` is `lz4`.",
        acts=True,
        broker_key="compression.lz4.level",
    ),
    ConfigKey(
        name="compression.type",
        type=ConfigType.STRING,
        default="producer",
        valid=OneOf(("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer")),
        documentation="The codec of stored batches. `producer` keeps the producer's codec.",
        acts=True,
        broker_key="compression.type",
    ),
    ConfigKey(
        name="compression.zstd.level",
        type=ConfigType.INT,
        default=3,
        valid=Between(-131_072, 22),
        documentation="The level at which the broker recompresses batches if `compression.type` is `zstd`.",
        acts=True,
        broker_key="compression.zstd.level",
    ),
    ConfigKey(
        name="delete.retention.ms",
        type=ConfigType.LONG,
        default=DAY_MS,
        valid=Between(0),
        documentation="The retention time of tombstones in a compacted topic.",
        acts=True,
        broker_key="log.cleaner.delete.retention.ms",
    ),
    ConfigKey(
        name="errors.deadletterqueue.group.enable",
        type=ConfigType.BOOLEAN,
        default=False,
        documentation="Allow share groups to use the topic as a dead-letter queue.",
        acts=False,
    ),
    ConfigKey(
        name="file.delete.delay.ms",
        type=ConfigType.LONG,
        default=60_000,
        valid=Between(0),
        documentation="The delay before a removed file is deleted from disk.",
        acts=True,
        broker_key="file.delete.delay.ms",
    ),
    ConfigKey(
        name="flush.messages",
        type=ConfigType.LONG,
        default=LONG_MAX,
        valid=Between(1),
        documentation="Records between fsyncs. Use the broker's flush.mode.",
        acts=False,
    ),
    ConfigKey(
        name="flush.ms",
        type=ConfigType.LONG,
        default=LONG_MAX,
        valid=Between(0),
        documentation="Time between fsyncs. Use the broker's flush.mode.",
        acts=False,
    ),
    ConfigKey(
        name="follower.replication.throttled.replicas",
        type=ConfigType.LIST,
        default=(),
        documentation="The replicas whose replication is throttled on the follower.",
        acts=False,
    ),
    ConfigKey(
        name="index.interval.bytes",
        type=ConfigType.INT,
        default=limits.INDEX_INTERVAL_BYTES,
        valid=Between(0),
        documentation="The bytes of log per index entry.",
        acts=True,
        broker_key="log.index.interval.bytes",
    ),
    ConfigKey(
        name="leader.replication.throttled.replicas",
        type=ConfigType.LIST,
        default=(),
        documentation="The replicas whose replication is throttled on the leader.",
        acts=False,
    ),
    ConfigKey(
        name="local.retention.bytes",
        type=ConfigType.LONG,
        default=-2,
        valid=Between(-2),
        documentation="The size kept on local disk with tiered storage.",
        acts=False,
    ),
    ConfigKey(
        name="local.retention.ms",
        type=ConfigType.LONG,
        default=-2,
        valid=Between(-2),
        documentation="The time kept on local disk with tiered storage.",
        acts=False,
    ),
    ConfigKey(
        name="max.compaction.lag.ms",
        type=ConfigType.LONG,
        default=LONG_MAX,
        valid=Between(1),
        documentation="The maximum time that a record stays uncompacted.",
        acts=True,
        broker_key="log.cleaner.max.compaction.lag.ms",
    ),
    ConfigKey(
        name="max.decompressed.message.bytes",
        type=ConfigType.INT,
        default=_JAVA_ARRAY_MAX,
        valid=Between(1, _JAVA_ARRAY_MAX),
        documentation="The maximum size of a record after decompression. The broker has its own limit per batch.",
        acts=False,
    ),
    ConfigKey(
        name="max.message.bytes",
        type=ConfigType.INT,
        default=limits.RECORD_BATCH_BYTES_MAX,
        valid=Between(0),
        documentation="The maximum size of a batch as sent. Larger batches get MESSAGE_TOO_LARGE.",
        acts=True,
        broker_key="message.max.bytes",
    ),
    ConfigKey(
        name="message.timestamp.after.max.ms",
        type=ConfigType.LONG,
        default=3_600_000,
        valid=Between(0),
        documentation="The most that a CreateTime may be ahead of the broker's clock.",
        acts=True,
        broker_key="log.message.timestamp.after.max.ms",
    ),
    ConfigKey(
        name="message.timestamp.before.max.ms",
        type=ConfigType.LONG,
        default=LONG_MAX,
        valid=Between(0),
        documentation="The most that a CreateTime may be behind the broker's clock.",
        acts=True,
        broker_key="log.message.timestamp.before.max.ms",
    ),
    ConfigKey(
        name="message.timestamp.type",
        type=ConfigType.STRING,
        default="CreateTime",
        valid=OneOf(("CreateTime", "LogAppendTime")),
        documentation="Whether records carry the producer's timestamp or the append time.",
        acts=True,
        broker_key="log.message.timestamp.type",
    ),
    ConfigKey(
        name="min.cleanable.dirty.ratio",
        type=ConfigType.DOUBLE,
        default=0.5,
        valid=Between(0, 1),
        documentation="The uncompacted fraction of a log that triggers compaction.",
        acts=True,
        broker_key="log.cleaner.min.cleanable.ratio",
    ),
    ConfigKey(
        name="min.compaction.lag.ms",
        type=ConfigType.LONG,
        default=0,
        valid=Between(0),
        documentation="The minimum time that a record stays uncompacted.",
        acts=True,
        broker_key="log.cleaner.min.compaction.lag.ms",
    ),
    ConfigKey(
        name="min.insync.replicas",
        type=ConfigType.INT,
        default=1,
        valid=Between(1),
        documentation="The in-sync replicas that acks=all requires. It is capped at the number of replicas.",
        acts=True,
        broker_key="min.insync.replicas",
    ),
    ConfigKey(
        name="preallocate",
        type=ConfigType.BOOLEAN,
        default=False,
        documentation="Preallocate new segment files.",
        acts=False,
    ),
    ConfigKey(
        name="remote.copy.lag.bytes",
        type=ConfigType.LONG,
        default=-1,
        valid=Between(-1),
        documentation="The size that delays a copy to tiered storage.",
        acts=False,
    ),
    ConfigKey(
        name="remote.copy.lag.ms",
        type=ConfigType.LONG,
        default=0,
        valid=Between(-1),
        documentation="The time that delays a copy to tiered storage.",
        acts=False,
    ),
    ConfigKey(
        name="remote.log.copy.disable",
        type=ConfigType.BOOLEAN,
        default=False,
        documentation="Stop copying segments to tiered storage.",
        acts=False,
    ),
    ConfigKey(
        name="remote.log.delete.on.disable",
        type=ConfigType.BOOLEAN,
        default=False,
        documentation="Delete the copies when tiered storage is turned off.",
        acts=False,
    ),
    ConfigKey(
        name="remote.storage.enable",
        type=ConfigType.BOOLEAN,
        default=False,
        documentation="Use tiered storage. Only false is accepted.",
        acts=False,
    ),
    ConfigKey(
        name="retention.bytes",
        type=ConfigType.LONG,
        default=-1,
        documentation="Delete the oldest segments when the partition exceeds this size. -1 means no limit.",
        acts=True,
        broker_key="retention.bytes",
    ),
    ConfigKey(
        name="retention.ms",
        type=ConfigType.LONG,
        default=7 * DAY_MS,
        valid=Between(-1),
        documentation="Delete segments older than this. -1 means no limit.",
        acts=True,
        broker_key="retention.ms",
    ),
    ConfigKey(
        name="segment.bytes",
        type=ConfigType.INT,
        default=limits.SEGMENT_BYTES_MAX,
        valid=Between(SEGMENT_BYTES_LEAST),
        documentation="Start a new segment at this size.",
        acts=True,
        aliases=("internal.segment.bytes",),
        broker_key="segment.bytes",
    ),
    ConfigKey(
        name="segment.index.bytes",
        type=ConfigType.INT,
        default=10 * 1024 * 1024,
        valid=Between(4),
        documentation="Start a new segment at this index size.",
        acts=False,
    ),
    ConfigKey(
        name="segment.jitter.ms",
        type=ConfigType.LONG,
        default=0,
        valid=Between(0),
        documentation="The maximum random time subtracted from segment.ms.",
        acts=False,
    ),
    ConfigKey(
        name="segment.ms",
        type=ConfigType.LONG,
        default=7 * DAY_MS,
        valid=Between(1),
        documentation="Start a new segment when a batch is this much newer than the segment's first batch.",
        acts=True,
        broker_key="log.roll.ms",
    ),
    ConfigKey(
        name="unclean.leader.election.enable",
        type=ConfigType.BOOLEAN,
        default=False,
        documentation="Allow an out-of-sync replica to become leader.",
        acts=False,
    ),
)

_STRATEGIES: Final = tuple(
    f"io.confluent.kafka.serializers.subject.{name}Strategy" for name in ("TopicName", "RecordName", "TopicRecordName")
)
SCHEMA_VALIDATION_KEYS: Final = tuple(
    key
    for part in ("key", "value")
    for key in (
        ConfigKey(
            name=f"confluent.{part}.schema.validation",
            type=ConfigType.BOOLEAN,
            default=False,
            documentation=f"Reject records whose {part} lacks the id of a schema that its subject has registered.",
            acts=True,
        ),
        ConfigKey(
            name=f"confluent.{part}.subject.name.strategy",
            type=ConfigType.STRING,
            default=_STRATEGIES[0],
            valid=OneOf(_STRATEGIES),
            documentation=f"How that validation derives the subject of a {part}.",
            acts=True,
        ),
    )
)
"""Confluent's keys. Apache Kafka lacks them, so a topic's description has only those that are set on it."""

_KEYS_BY_NAME: Final = index_config_keys((*TOPIC_CONFIG_KEYS, *SCHEMA_VALIDATION_KEYS))


class TopicConfig(Struct, frozen=True, kw_only=True):
    """A topic's effective configuration: its overrides on top of the broker's defaults.

    Attributes:
        overrides: the values set on the topic, as unparsed text. Only these are stored.
    """

    overrides: Mapping[str, str] = {}
    cleanup_policy: tuple[str, ...] = ("delete",)
    compression_gzip_level: int = -1
    compression_lz4_level: int = 9
    compression_type: str = "producer"
    compression_zstd_level: int = 3
    confluent_key_schema_validation: bool = False
    confluent_key_subject_name_strategy: str = _STRATEGIES[0]
    confluent_value_schema_validation: bool = False
    confluent_value_subject_name_strategy: str = _STRATEGIES[0]
    delete_retention_ms: int = DAY_MS
    errors_deadletterqueue_group_enable: bool = False
    file_delete_delay_ms: int = 60_000
    flush_messages: int = LONG_MAX
    flush_ms: int = LONG_MAX
    follower_replication_throttled_replicas: tuple[str, ...] = ()
    index_interval_bytes: int = limits.INDEX_INTERVAL_BYTES
    leader_replication_throttled_replicas: tuple[str, ...] = ()
    local_retention_bytes: int = -2
    local_retention_ms: int = -2
    max_compaction_lag_ms: int = LONG_MAX
    max_decompressed_message_bytes: int = _JAVA_ARRAY_MAX
    max_message_bytes: int = limits.RECORD_BATCH_BYTES_MAX
    message_timestamp_after_max_ms: int = 3_600_000
    message_timestamp_before_max_ms: int = LONG_MAX
    message_timestamp_type: TimestampTypeName = "CreateTime"
    min_cleanable_dirty_ratio: float = 0.5
    min_compaction_lag_ms: int = 0
    min_insync_replicas: int = 1
    preallocate: bool = False
    remote_copy_lag_bytes: int = -1
    remote_copy_lag_ms: int = 0
    remote_log_copy_disable: bool = False
    remote_log_delete_on_disable: bool = False
    remote_storage_enable: bool = False
    retention_bytes: int = -1
    retention_ms: int = 7 * DAY_MS
    segment_bytes: int = limits.SEGMENT_BYTES_MAX
    segment_index_bytes: int = 10 * 1024 * 1024
    segment_jitter_ms: int = 0
    segment_ms: int = 7 * DAY_MS
    unclean_leader_election_enable: bool = False


KAFKA_TOPIC_DEFAULTS: Final = TopicConfig()


def validate_topic_config(
    overrides: Mapping[str, str], *, defaults: TopicConfig = KAFKA_TOPIC_DEFAULTS
) -> TopicConfig | InvalidConfig:
    """Apply `overrides` to the broker's `defaults`, or return why they are invalid.

    The error for an unknown name suggests the closest known name.
    """
    values: dict[str, ConfigValue] = {}
    for name, text in overrides.items():
        key = _KEYS_BY_NAME.get(name)
        if key is None:
            return InvalidConfig(f"Unknown topic config name: {name}", (name,), unknown_key_hint(name, _KEYS_BY_NAME))
        parsed = parse_config_value(key, text)
        if isinstance(parsed, InvalidConfig):
            return parsed
        values[key.attribute] = parsed.value
    config: TopicConfig = replace(defaults, overrides=dict(overrides), **values)
    if config.remote_storage_enable:
        return InvalidConfig("Tiered storage is not supported", ("remote.storage.enable",), "Set it to false")
    # A conflict with a broker default is allowed, because changing that default must not invalidate a stored topic.
    sets_both_lags = {"min_compaction_lag_ms", "max_compaction_lag_ms"} <= values.keys()
    if sets_both_lags and config.min_compaction_lag_ms > config.max_compaction_lag_ms:
        return InvalidConfig(
            f"conflict topic config setting min.compaction.lag.ms ({config.min_compaction_lag_ms}) > "
            f"max.compaction.lag.ms ({config.max_compaction_lag_ms})",
            ("min.compaction.lag.ms", "max.compaction.lag.ms"),
        )
    return config


def inert_overrides(config: TopicConfig) -> list[str]:
    """Return the names of the keys that have no effect and are not at their defaults."""
    return [key.name for key in TOPIC_CONFIG_KEYS if not key.acts and getattr(config, key.attribute) != key.default]


def find_topic_config_key(name: str) -> ConfigKey | None:
    return _KEYS_BY_NAME.get(name)


def describe_topic_config(config: TopicConfig, *, broker: Iterable[ConfigEntry] = ()) -> tuple[ConfigEntry, ...]:
    """Return a topic's DescribeConfigs entries, sorted by name. `broker` holds the broker's entries."""
    broker_entries = {entry.name: entry for entry in broker}
    keys = [*TOPIC_CONFIG_KEYS, *(key for key in SCHEMA_VALIDATION_KEYS if key.name in config.overrides)]
    return tuple(_describe(key, config, broker_entries) for key in sorted(keys, key=lambda key: key.name))


def _describe(key: ConfigKey, config: TopicConfig, broker: Mapping[str, ConfigEntry]) -> ConfigEntry:
    synonyms: list[ConfigSynonym] = []
    if any(name in config.overrides for name in (key.name, *key.aliases)):
        value = format_config_value(getattr(config, key.attribute))
        synonyms.append(ConfigSynonym(key.name, value, ConfigSource.TOPIC_CONFIG))
    if key.broker_key is not None and key.broker_key in broker:
        synonyms += broker[key.broker_key].synonyms
    else:
        default = format_config_value(key.default)
        synonyms.append(ConfigSynonym(key.broker_key or key.name, default, ConfigSource.DEFAULT_CONFIG))
    return ConfigEntry(
        name=key.name,
        value=synonyms[0].value,
        source=synonyms[0].source,
        is_read_only=False,
        type=key.type,
        documentation=key.explanation,
        synonyms=tuple(synonyms),
    )
