"""Rejects output that the client or the broker would reject, while the record's rows can still be rolled back.

Only librdkafka and the broker know a record's compressed size, because their compressors differ from ours. A wrong
rejection would make a needless dead letter, and a wrong acceptance would stop every later run. So an estimate accepts
only a record that is far below the limit, and never rejects one. The broker decides about the others.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from operator import index
from time import monotonic
from typing import Any, Final, cast

from confluent_kafka import KafkaException

from exactlog.core.codec.compression import Compression, compress
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.interruptions import LookupInterruptedError, OutputRejectedError
from exactlog.eos.runtime.output import ANY_PARTITION, Data, Output
from exactlog.eos.runtime.producer import raise_if_unwritable
from exactlog.eos.runtime.settings import NAME

_RULES_AGE_S_MAX: Final = 60.0
_UNLIMITED: Final = 2**63 - 1
_FRAMING_BYTES_MAX: Final = 100
_HEADER_FRAMING_BYTES_MAX: Final = 10
_CLIENT_FRAMING_BYTES: Final = 36  # librdkafka adds this to a record's size
_EXPANSION_MAX: Final = 1.25  # of data that a codec cannot compress
_CHUNK_BYTES: Final = 2**14
"""An estimate compresses chunks of this size alone, so it uses no match that a smaller window would miss."""
_ESTIMATE_MARGIN: Final = 2
_CODECS: Final = {
    "gzip": Compression.GZIP,
    "lz4": Compression.LZ4,
    "snappy": Compression.SNAPPY,
    "zstd": Compression.ZSTD,
}
_UNKNOWN_SIZE: Final = "its compressed size may be too large"


@dataclass(frozen=True, slots=True)
class _TopicLimits:
    partition_count: int
    batch_bytes_max: int
    needs_key: bool
    past_ms_max: int
    future_ms_max: int
    expires_at: float
    codec: Compression | None = None
    """The codec with which the broker compresses each batch again, if it does."""


class OutputValidator:
    """Checks output against its topic's settings, and against `producer`, the settings of the client that sends it.

    `blocking` calls a function that waits for the broker. `send_trial` sends one record in a transaction that aborts,
    and raises `OutputRejectedError` if the broker rejects it. Without it, a record of unknown size passes.
    Settings may reject records for `current_s` after they were read.
    """

    def __init__(
        self,
        producer: Mapping[str, Any],
        admin: TopicAdmin,
        *,
        now_ms: Callable[[], int],
        blocking: Callable[[Callable[[], Any]], Any],
        send_trial: Callable[[Output], None] = lambda _: None,
        current_s: float = 0.0,
    ) -> None:
        self._admin = admin
        self._current_s = current_s
        self._now_ms = now_ms
        self._blocking = blocking
        self._client_bytes_max = int(producer["message.max.bytes"]) - _CLIENT_FRAMING_BYTES
        self._send_trial = send_trial
        self._codec = _codec_of(producer.get("compression.type", producer.get("compression.codec")))
        if self._codec is Compression.GZIP and int(producer.get("compression.level", -1)) == 0:
            self._codec = Compression.NONE  # this level only stores, and librdkafka then sends the smaller original
        self._creation_s_max = int(producer["topic.metadata.propagation.max.ms"]) / 1000
        self._rules: dict[str, _TopicLimits] = {}

    def forget_old_rules(self) -> None:
        self._rules = {topic: rules for topic, rules in self._rules.items() if monotonic() < rules.expires_at}

    def check(self, outputs: Sequence[Output]) -> None:
        """Raise `OutputRejectedError` if a record is certain to be rejected."""
        for output in outputs:
            topic = output[0]
            try:
                rules = self._rules.get(topic)
                if (problem := None if rules is None else self._problem(output, rules)) == "":
                    continue
                if problem != _UNKNOWN_SIZE and not self._are_current(rules):
                    rules = self._rules[topic] = self._look_up(topic)
                    problem = self._problem(output, rules)
            except (TypeError, ValueError) as error:
                problem = str(error)
            if problem == _UNKNOWN_SIZE:
                self._request(partial(self._send_trial, output))
            elif problem:
                raise OutputRejectedError(f"cannot send to {topic}: {problem}")

    def _are_current(self, rules: _TopicLimits | None) -> bool:
        return rules is not None and monotonic() < rules.expires_at - _RULES_AGE_S_MAX + self._current_s

    def _problem(self, output: Output, rules: _TopicLimits) -> str:
        _, value, key, partition, timestamp_ms, headers = output
        if not ANY_PARTITION <= index(partition) < rules.partition_count:
            return f"it has no partition {partition}"
        if key is None and rules.needs_key:
            return "it is compacted, and the record has no key"
        if timestamp_ms and not -rules.past_ms_max <= index(timestamp_ms) - self._now_ms() <= rules.future_ms_max:
            return f"it does not accept the timestamp {timestamp_ms}"
        size = len(value if type(value) is bytes else _encoded(value))
        size += len(key if type(key) is bytes else _encoded(key))
        framing = _FRAMING_BYTES_MAX
        for header in cast("Sequence[object]", headers) if headers else ():
            if not isinstance(header, tuple) or not isinstance(header[0], str | bytes):
                return "each header must be a tuple of a name and a value"
            name, content = header
            size += len(_encoded(name)) + len(_encoded(content))
            framing += _HEADER_FRAMING_BYTES_MAX
        if size > self._client_bytes_max:
            return f"a record of {size} bytes is too large for the client's message.max.bytes"
        return self._size_problem(output, rules) if (size + framing) * _EXPANSION_MAX > rules.batch_bytes_max else ""

    def _size_problem(self, output: Output, rules: _TopicLimits) -> str:
        """Check a batch that has only this record, as it is sent and as the broker stores it."""
        _, value, key, _, _, headers = output
        pairs = tuple((_encoded(name).decode(), _encoded(content)) for name, content in headers or ())
        batch = build_batch([NewRecord(_encoded(value), _encoded(key), pairs)])
        codecs = {self._codec, self._codec if rules.codec is None else rules.codec}
        if all(_bytes_max(batch, codec) <= rules.batch_bytes_max for codec in codecs):
            return ""
        if codecs == {Compression.NONE}:
            return f"a record of {len(batch)} bytes is too large for its max.message.bytes={rules.batch_bytes_max}"
        return _UNKNOWN_SIZE

    def _look_up(self, topic: str) -> _TopicLimits:
        if not NAME.fullmatch(topic):
            raise ValueError("it is not a valid topic name")
        return cast("_TopicLimits", self._request(partial(self._load, topic)))

    def _request(self, work: Callable[[], object]) -> object:
        try:
            return self._blocking(work)
        except OutputRejectedError:
            raise
        except Exception as error:  # no record is to blame
            raise LookupInterruptedError from error

    def _load(self, topic: str) -> _TopicLimits:
        """Read a topic's limits. A topic that stays missing stops the run, because it could get any limits later."""
        try:
            partition_count = self._admin.output_partition_count(topic, creation_s_max=self._creation_s_max)
        except KafkaException as failure:
            error = failure.args[0]
            if error.name() == "TOPIC_EXCEPTION":
                raise OutputRejectedError(f"cannot send to {topic}: {error.str()}") from failure
            raise_if_unwritable(error, topic)
            # The producer reports an outage.
            return _TopicLimits(2**31, _UNLIMITED, False, _UNLIMITED, _UNLIMITED, expires_at=0.0)  # noqa: FBT003
        configs = self._admin.configs(topic, purpose="check records before they are sent")
        times = {} if configs.get("message.timestamp.type") == "LogAppendTime" else configs
        codec = configs.get("compression.type", "producer")
        return _TopicLimits(
            partition_count,
            batch_bytes_max=int(configs.get("max.message.bytes", _UNLIMITED)),
            needs_key="compact" in configs.get("cleanup.policy", ""),
            past_ms_max=int(times.get("message.timestamp.before.max.ms", _UNLIMITED)),
            future_ms_max=int(times.get("message.timestamp.after.max.ms", _UNLIMITED)),
            expires_at=monotonic() + _RULES_AGE_S_MAX,
            codec=None if codec == "producer" else _codec_of(codec),
        )


def _encoded(data: Data) -> bytes:
    if isinstance(data, bytes):
        return data
    if isinstance(data, str):
        return data.encode()
    if data is None:
        return b""
    raise TypeError(f"a header's value must be bytes, text or None, not {type(data).__name__}")


def _codec_of(name: object) -> Compression:
    return _CODECS.get(str(name).lower(), Compression.NONE)


def _bytes_max(batch: bytearray, codec: Compression) -> float:
    """Return a size that a batch does not exceed with any implementation of a codec, at any level that compresses."""
    if codec is Compression.NONE:
        return len(batch)
    chunks = (batch[start : start + _CHUNK_BYTES] for start in range(0, len(batch), _CHUNK_BYTES))
    estimate = sum(len(compress(codec, chunk, level=1)) for chunk in chunks)
    return min(len(batch) * _EXPANSION_MAX, estimate * _ESTIMATE_MARGIN)
