"""Topic configuration keys, with their validation and description.

Names, types, defaults and ranges follow "Topic Configs" in the documentation of Apache Kafka 4.4, with two
exceptions. `retention.ms` is unlimited, so that only a user's setting deletes records. `segment.bytes` may be as low as
14, as in Kafka 3.9, so that tests can roll segments quickly.
"""

from collections.abc import Iterable, Mapping
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.config.declaration import Long, SettingsMeta, setting
from exactlog.core.config.definition import (
    LONG_MAX,
    Between,
    ConfigEntry,
    ConfigKey,
    ConfigSource,
    ConfigSynonym,
    ConfigValue,
    InvalidConfig,
    OneOf,
    format_config_value,
    index_config_keys,
    parse_config_value,
    unknown_key_hint,
)
from exactlog.core.model import limits
from exactlog.core.model.cluster_formats import ClusterFormat

DAY_MS: Final = 24 * 60 * 60 * 1000
SEGMENT_BYTES_LEAST: Final = 14
_JAVA_ARRAY_MAX: Final = 2**31 - 9

TimestampTypeName = Literal["CreateTime", "LogAppendTime"]

_STRATEGIES: Final = tuple(
    f"io.confluent.kafka.serializers.subject.{name}Strategy" for name in ("TopicName", "RecordName", "TopicRecordName")
)


class TopicConfig(Struct, metaclass=SettingsMeta, frozen=True, kw_only=True):
    """A topic's effective configuration: its overrides on top of the broker's defaults.

    Attributes:
        overrides: the values set on the topic, as unparsed text. Only these are stored.
    """

    overrides: Mapping[str, str] = {}
    cleanup_policy: tuple[str, ...] = setting(
        ("delete",),
        "`delete` removes old segments by retention. `compact` requires keys, and keeps the newest record per key.",
        OneOf(("compact", "delete")),
        broker_key="log.cleanup.policy",
    )
    compression_gzip_level: int = setting(
        -1,
        "The level at which the broker recompresses batches if `compression.type` is `gzip`.",
        Between(-1, 9),
        broker_key="compression.gzip.level",
    )
    compression_lz4_level: int = setting(
        9,
        "The level at which the broker recompresses batches if `compression.type` is `lz4`.",
        Between(1, 17),
        broker_key="compression.lz4.level",
    )
    compression_type: str = setting(
        "producer",
        "The codec of stored batches. `producer` keeps the producer's codec.",
        OneOf(("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer")),
        broker_key="compression.type",
    )
    compression_zstd_level: int = setting(
        3,
        "The level at which the broker recompresses batches if `compression.type` is `zstd`.",
        Between(-131_072, 22),
        broker_key="compression.zstd.level",
    )
    delete_retention_ms: Long = setting(
        DAY_MS,
        "The retention time of tombstones in a compacted topic.",
        Between(0),
        broker_key="log.cleaner.delete.retention.ms",
    )
    errors_deadletterqueue_group_enable: bool = setting(
        False, "Allow share groups to use the topic as a dead-letter queue."
    )
    file_delete_delay_ms: Long = setting(
        60_000,
        "The delay before a removed file is deleted from disk.",
        Between(0),
        broker_key="file.delete.delay.ms",
        broker_aliases=("log.segment.delete.delay.ms",),
    )
    flush_messages: Long = setting(
        LONG_MAX, "Records between fsyncs. Use the broker's flush.mode.", Between(1), acts=False
    )
    flush_ms: Long = setting(LONG_MAX, "Time between fsyncs. Use the broker's flush.mode.", Between(0), acts=False)
    follower_replication_throttled_replicas: tuple[str, ...] = setting(
        (), "The replicas whose replication is throttled on the follower.", acts=False
    )
    index_interval_bytes: int = setting(
        limits.INDEX_INTERVAL_BYTES,
        "The bytes of log per index entry.",
        Between(0),
        broker_key="log.index.interval.bytes",
    )
    leader_replication_throttled_replicas: tuple[str, ...] = setting(
        (), "The replicas whose replication is throttled on the leader.", acts=False
    )
    local_retention_bytes: Long = setting(
        -2, "The size kept on local disk with tiered storage.", Between(-2), acts=False
    )
    local_retention_ms: Long = setting(-2, "The time kept on local disk with tiered storage.", Between(-2), acts=False)
    max_compaction_lag_ms: Long = setting(
        LONG_MAX,
        "The maximum time that a record stays uncompacted.",
        Between(1),
        broker_key="log.cleaner.max.compaction.lag.ms",
    )
    max_decompressed_message_bytes: int = setting(
        _JAVA_ARRAY_MAX,
        "The maximum size of a record after decompression. The broker has its own limit per batch.",
        Between(1, _JAVA_ARRAY_MAX),
        acts=False,
    )
    max_message_bytes: int = setting(
        limits.RECORD_BATCH_BYTES_MAX,
        "The maximum size of a batch as sent. Larger batches get MESSAGE_TOO_LARGE.",
        Between(0),
        broker_key="message.max.bytes",
    )
    message_timestamp_after_max_ms: Long = setting(
        3_600_000,
        "The most that a CreateTime may be ahead of the broker's clock.",
        Between(0),
        broker_key="log.message.timestamp.after.max.ms",
    )
    message_timestamp_before_max_ms: Long = setting(
        LONG_MAX,
        "The most that a CreateTime may be behind the broker's clock.",
        Between(0),
        broker_key="log.message.timestamp.before.max.ms",
    )
    message_timestamp_type: TimestampTypeName = setting(
        "CreateTime",
        "Whether records carry the producer's timestamp or the append time.",
        broker_key="log.message.timestamp.type",
    )
    min_cleanable_dirty_ratio: float = setting(
        0.5,
        "The uncompacted fraction of a log that triggers compaction.",
        Between(0, 1),
        broker_key="log.cleaner.min.cleanable.ratio",
    )
    min_compaction_lag_ms: Long = setting(
        0,
        "The minimum time that a record stays uncompacted.",
        Between(0),
        broker_key="log.cleaner.min.compaction.lag.ms",
    )
    min_insync_replicas: int = setting(
        1,
        "The in-sync replicas that acks=all requires. It is capped at the number of replicas.",
        Between(1),
        broker_key="min.insync.replicas",
    )
    preallocate: bool = setting(False, "Preallocate new segment files.", acts=False)
    remote_copy_lag_bytes: Long = setting(-1, "The size that delays a copy to tiered storage.", Between(-1), acts=False)
    remote_copy_lag_ms: Long = setting(0, "The time that delays a copy to tiered storage.", Between(-1), acts=False)
    remote_log_copy_disable: bool = setting(False, "Stop copying segments to tiered storage.", acts=False)
    remote_log_delete_on_disable: bool = setting(
        False, "Delete the copies when tiered storage is turned off.", acts=False
    )
    remote_storage_enable: bool = setting(False, "Use tiered storage. Only false is accepted.", acts=False)
    retention_bytes: Long = setting(
        -1,
        "Delete the oldest segments when the partition exceeds this size. -1 means no limit.",
        broker_key="retention.bytes",
        broker_aliases=("log.retention.bytes",),
    )
    retention_ms: Long = setting(
        -1,
        "Delete segments older than this. -1 means no limit.",
        Between(-1),
        broker_key="retention.ms",
        broker_aliases=("log.retention.ms",),
    )
    segment_bytes: int = setting(
        limits.SEGMENT_BYTES_MAX,
        "Start a new segment at this size. If unset, at most half of retention.bytes, but at least 16 KiB.",
        Between(SEGMENT_BYTES_LEAST),
        aliases=("internal.segment.bytes",),
        broker_key="segment.bytes",
        broker_aliases=("log.segment.bytes",),
    )
    segment_index_bytes: int = setting(
        10 * 1024 * 1024, "Start a new segment at this index size.", Between(4), acts=False
    )
    segment_jitter_ms: Long = setting(0, "The maximum random time subtracted from segment.ms.", Between(0), acts=False)
    segment_ms: Long = setting(
        7 * DAY_MS,
        "Start a new segment when a batch is this much newer than the segment's first batch. If unset, at most half of "
        "retention.ms, but at least an hour.",
        Between(1),
        broker_key="log.roll.ms",
    )
    unclean_leader_election_enable: bool = setting(False, "Allow an out-of-sync replica to become leader.", acts=False)
    delta_publish_before_ack: bool = setting(
        False,
        "Acknowledge a produce only after its version file exists. Each group commit then writes one.",
        is_extension=True,
        cluster_format=ClusterFormat.RELEASE_0_3,
    )
    partitions_fixed: bool = setting(
        False,
        "Reject added partitions. The event journal sets it on its new topics.",
        is_extension=True,
        cluster_format=ClusterFormat.RELEASE_0_3,
    )
    confluent_key_schema_validation: bool = setting(
        False,
        "Reject records whose key lacks the id of a schema that its subject has registered.",
        is_extension=True,
        cluster_format=ClusterFormat.RELEASE_0_2,
    )
    confluent_key_subject_name_strategy: str = setting(
        _STRATEGIES[0],
        "How that validation derives the subject of a key.",
        OneOf(_STRATEGIES),
        is_extension=True,
        cluster_format=ClusterFormat.RELEASE_0_2,
    )
    confluent_value_schema_validation: bool = setting(
        False,
        "Reject records whose value lacks the id of a schema that its subject has registered.",
        is_extension=True,
        cluster_format=ClusterFormat.RELEASE_0_2,
    )
    confluent_value_subject_name_strategy: str = setting(
        _STRATEGIES[0],
        "How that validation derives the subject of a value.",
        OneOf(_STRATEGIES),
        is_extension=True,
        cluster_format=ClusterFormat.RELEASE_0_2,
    )


_KEYS: Final = TopicConfig.declared_keys
_KEYS_BY_NAME: Final = index_config_keys(_KEYS)
EXTENSION_KEYS: Final = tuple(key for key in _KEYS if key.is_extension)
"""Confluent's and exactlog's keys. Apache Kafka lacks them, so a topic describes only those that are set on it."""
TOPIC_CONFIG_KEYS: Final = tuple(key for key in _KEYS if not key.is_extension)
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
    keys = [*TOPIC_CONFIG_KEYS, *(key for key in EXTENSION_KEYS if key.name in config.overrides)]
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
