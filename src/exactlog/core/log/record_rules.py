"""Derives the rules for new records from a topic's settings, for every way of appending."""

from typing import Final

from exactlog.core.codec.compression import Compression
from exactlog.core.config.definition import LONG_MAX
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.record.record_validation import RecordRules

_TIMESTAMP_MIN: Final = -LONG_MAX - 1
_CODECS: Final = {"producer": None, "uncompressed": Compression.NONE} | {
    codec.name.lower(): codec for codec in Compression
}


def record_rules(config: TopicConfig, *, now_ms_min: int, now_ms_max: int) -> RecordRules:
    """Return the topic's rules, except for schemas. The two times differ while the clock is in doubt."""
    earliest, latest = _TIMESTAMP_MIN, LONG_MAX
    if config.message_timestamp_type != "LogAppendTime":
        earliest = now_ms_min - config.message_timestamp_before_max_ms
        if config.message_timestamp_after_max_ms < LONG_MAX - now_ms_max:
            latest = now_ms_max + config.message_timestamp_after_max_ms
    codec = _CODECS[config.compression_type]
    level = getattr(config, f"compression_{config.compression_type}_level", None) if codec else None
    return RecordRules(config.max_message_bytes, "compact" in config.cleanup_policy, earliest, latest, codec, level)
