"""A relay's side of the broker: it fences earlier relays, reads their marks, and commits batches with new ones."""

import logging
from collections.abc import Callable, Generator, Sequence
from contextlib import closing
from functools import partial
from operator import itemgetter
from time import monotonic, sleep
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException, TopicPartition, cimpl

from exactlog.core.model.errors import ConfigError
from exactlog.eos.errors import FatalError, code_of
from exactlog.eos.outbox.job import RelayJob
from exactlog.eos.outbox.outbox_format import MARK_KEY, Mark, decode, encode
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.certificates import CertificateWatch, describe_failure
from exactlog.eos.runtime.interruptions import AbortedError, OutputRejectedError, RestartNeededError
from exactlog.eos.runtime.output import Output
from exactlog.eos.runtime.producer import BAD_RECORD, MISSING_TOPIC, TOO_LARGE, OutputProducer

_logger = logging.getLogger("exactlog.eos")

_STEP_S: Final = 0.25
_SKEW_MS_MAX: Final = 5_000
_FRUITLESS_TRIALS_MAX: Final = 5
_MARK_SETTINGS: Final = {"cleanup.policy": "compact", "min.compaction.lag.ms": str(7 * 86_400_000)}
"""The last mark never expires, and a week of earlier ones shows which rows of a restored database are published."""
_BAD_TOPIC: Final = MISSING_TOPIC | {"TOPIC_AUTHORIZATION_FAILED", "TOPIC_EXCEPTION"}
_REJECTIONS: Final = _BAD_TOPIC | BAD_RECORD | {"POLICY_VIOLATION"}


class TopicRejectedError(OutputRejectedError):
    """A topic of the batch is missing or denied, so it would reject every record."""


class MarkTooLargeError(AbortedError):
    """The mark lists more rows than its topic's size limit allows, so no row is at fault."""


class MarkedLog:
    """The clients of one turn. After any error the turn ends, because only a new producer settles the transaction.

    `keep_alive` is called during long waits. It renews the lease, and raises an exception to end the wait.

    Attributes:
        end_offset: the lowest offset that the next mark can get.
        has_failed_trial: whether `try_out` has met an error. A partition then misses sequence numbers, and would fail
            this producer's next records.
    """

    def __init__(self, job: RelayJob, admin: TopicAdmin, keep_alive: Callable[[], None]) -> None:
        self._job = job
        self._topic = job.mark_topic
        self._admin = admin
        self._keep_alive = keep_alive
        self._timeout_s: float = job.settings.producer["transaction.timeout.ms"] / 1000
        self._start_offset = self.end_offset = 0
        self.has_failed_trial = False
        self._fruitless_trials = 0
        self._empty_gaps = {0}
        self._last_ms = 0  # the last mark's timestamp, which no earlier record of any relay exceeds
        certificates = CertificateWatch(job.settings.producer, job.waits)
        try:
            self.producer = OutputProducer(job.settings.producer, certificates, is_traced=True)
        except KafkaException as error:
            raise ConfigError(f"confluent-kafka rejects the settings: {error.args[0].str()}") from error

    def open(self) -> None:
        """Fence every earlier relay, which commits or aborts its transaction, and then find the end of the marks."""
        deadline = monotonic() + self._timeout_s
        while (error := self.producer.try_to_initialize(_STEP_S)) is not None:
            if error.name() == "_AUTHENTICATION" or monotonic() > deadline:
                raise KafkaException(KafkaError(error.code(), describe_failure(error.str())))
            self._keep_alive()
        if not self._admin.is_visible(self._topic):
            self._create_topic()
        history = self._admin.ranges([(self._topic, 0)])[self._topic, 0]
        self._start_offset, self.end_offset = history.start_offset, history.end_offset

    def check_retention(self) -> None:
        configs = self._admin.configs(self._topic, purpose="check that the outbox's last mark never expires")
        is_limited = any(configs.get(key, "-1") != "-1" for key in ("retention.ms", "retention.bytes"))
        if is_limited and "delete" in configs.get("cleanup.policy", ""):
            settings = " ".join(f"-c {key}={value}" for key, value in _MARK_SETTINGS.items())
            raise ConfigError(
                f"retention can delete the last mark in {self._topic}, which shows what the relay has published",
                hint=f"Run `exactlog topic alter {self._topic} {settings}`.",
            )

    def marks(self, offset: int) -> Generator[tuple[int, Mark]]:
        """Yield the committed marks from an offset on, each with its own offset."""
        return self._read(max(offset, self._start_offset), self.end_offset, "read_committed")

    def _read(self, position: int, end_offset: int, isolation: str) -> Generator[tuple[int, Mark]]:
        if position >= end_offset:
            return
        deadline, settings = monotonic() + self._timeout_s, {"fetch.wait.max.ms": 10, "isolation.level": isolation}
        with closing(cimpl.Consumer(self._job.settings.consumer | settings)) as consumer:
            consumer.assign([TopicPartition(self._topic, 0, position)])
            while position < end_offset:
                self._keep_alive()
                if monotonic() > deadline:
                    raise RestartNeededError(f"no mark has arrived from {self._topic} for {self._timeout_s:g} s")
                record: Any = consumer.poll(_STEP_S)
                error = None if record is None else record.error()
                if record is None or (error and error.name() == "GROUP_AUTHORIZATION_FAILED"):
                    continue  # librdkafka insists on a group, but nothing uses it
                if error and error.name() != "_PARTITION_EOF":
                    raise KafkaException(error)
                if not error and record.key() == MARK_KEY:
                    where = f"the mark at offset {record.offset()} of {self._topic}"
                    self._last_ms = record.timestamp()[1]
                    yield record.offset(), decode(Mark, record.value() or b"", where=where)
                position, deadline = record.offset() + (not error), monotonic() + self._timeout_s

    def next_ms(self) -> int:
        """Return the first timestamp of a batch. Wait for it if the last batch came from a faster clock."""
        if (ahead_ms := self._last_ms - self._job.now_ms()) > _SKEW_MS_MAX:
            text = "%s has a clock %.0f s behind that of the last batch, so a Processor may take newer records first."
            _logger.warning(text, self._job.waits.worker, ahead_ms / 1000)
            self._last_ms = 0
        self._wait_until(self._last_ms)
        return max(self._job.now_ms(), self._last_ms + 1)

    def commit(self, mark: Mark, outputs: Sequence[Output]) -> int:
        """Commit records with their mark, and return its offset. An `AbortedError` is due to the records."""
        producer = self.producer
        reports, offsets = producer.reports, list[int]()

        def on_delivery(error: KafkaError | None, record: Any) -> None:  # noqa: ANN401  a Message
            reports.on_delivery(error, record)
            offsets.append(-1 if record.offset() is None else record.offset())

        last_ms = max(map(itemgetter(4), outputs)) if outputs else self.next_ms()
        producer.begin()
        try:
            producer.client.produce(self._topic, encode(mark), MARK_KEY, 0, timestamp=last_ms, on_delivery=on_delivery)
            producer.produce(outputs)
            producer.flush(monotonic() + self._timeout_s)
            if reports.undelivered is not None:
                raise KafkaException(reports.undelivered[1])
        except KafkaException as failure:
            raise self._explained(failure.args[0], outputs) from failure
        if not offsets or not self._is_next(offsets[0]):
            raise RestartNeededError(f"the mark was not acknowledged as the next one in {self._topic}")
        self._wait_until(last_ms)
        self._last_ms = last_ms
        producer.client.commit_transaction(self._timeout_s)
        self.end_offset = offsets[0] + 2  # the commit marker takes an offset too
        return self.end_offset - 2

    def try_out(self, outputs: Sequence[Output]) -> tuple[set[int], dict[int, OutputRejectedError]]:
        """Send records in a transaction that aborts. Return the indexes of the accepted ones, and of the suspects.

        A broker may name the invalid records, or fail all that it got together with one. The rest were not examined.
        """
        self._keep_alive()
        producer, results = self.producer, dict[int, KafkaError | None]()

        def on_delivery(index: int, error: KafkaError | None, record: Any) -> None:  # noqa: ANN401  a Message
            producer.reports.on_delivery(error, record)
            results[index] = error

        producer.begin()
        for index, (topic, value, key, _, time_ms, headers) in enumerate(outputs):
            report = partial(on_delivery, index)
            try:
                producer.client.produce(topic, value, key, timestamp=time_ms, headers=headers, on_delivery=report)
            except BufferError:
                break
            except KafkaException as failure:
                results[index] = failure.args[0]
                break
        producer.flush(monotonic() + self._timeout_s)
        cause = producer.abortable_error()
        producer.client.abort_transaction(self._timeout_s)
        producer.client.poll(0)
        accepted = {index for index, error in results.items() if error is None}
        errors = {index: error for index, error in results.items() if error and error.name() in _REJECTIONS}
        if not errors and cause and cause.name() in _BAD_TOPIC:  # a denied topic's records are only purged
            errors = dict.fromkeys(results.keys() - accepted, cause)
        self.has_failed_trial |= len(accepted) < len(outputs)
        self._fruitless_trials = 0 if accepted or errors else self._fruitless_trials + 1
        if self._fruitless_trials > _FRUITLESS_TRIALS_MAX:
            raise KafkaException(cause or KafkaError(KafkaError.REQUEST_TIMED_OUT))
        return accepted, {index: _rejection(error) for index, error in errors.items()}

    def close(self) -> None:
        self.producer.close()

    def _is_next(self, offset: int) -> bool:
        """Return False if the log went back, or has a mark before this offset that the relay has not compared.

        Some brokers, such as Redpanda, use further offsets in each transaction. So a gap of a new size is read once.
        """
        gap = offset - self.end_offset
        if gap > 0 and gap not in self._empty_gaps:
            with closing(self._read(self.end_offset, offset + 1, "read_uncommitted")) as marks:
                if next(marks, (None,))[0] == offset:
                    self._empty_gaps.add(gap)
        return gap in self._empty_gaps

    def _wait_until(self, time_ms: int) -> None:
        if (ahead_ms := time_ms - self._job.now_ms()) > 0:
            sleep(min(ahead_ms, _SKEW_MS_MAX) / 1000)

    def _create_topic(self) -> None:
        try:
            self._admin.create(self._topic, _MARK_SETTINGS, partitions=1)
        except KafkaException as failure:
            error = failure.args[0]
            if error.name() in {"TOPIC_AUTHORIZATION_FAILED", "POLICY_VIOLATION", "INVALID_CONFIG"}:
                settings = " and ".join(f"{key}={value}" for key, value in _MARK_SETTINGS.items())
                raise FatalError(
                    f"cannot find or create the topic {self._topic}: {error.str()}",
                    kafka_error=code_of(error.code()),
                    hint=f"Create it with {settings}, or allow the user to. The user needs read and write on it.",
                ) from failure
            if error.name() != "TOPIC_ALREADY_EXISTS":
                raise

    def _explained(self, error: KafkaError, outputs: Sequence[Output]) -> Exception:
        topic, error = self.producer.reports.undelivered or (None, error)
        if error.name() not in _REJECTIONS:  # librdkafka reports the records of a denied topic only as purged
            topic, error = None, self.producer.abortable_error() or error
        if error.name() not in _REJECTIONS or not outputs:
            return KafkaException(error)
        if error.name() in TOO_LARGE and topic == self._topic and len(outputs) > 1:
            return MarkTooLargeError(f"the mark of {len(outputs)} rows is too large for {topic}")
        if error.name() in TOO_LARGE and self.producer.shrink_batches(topic, outputs):
            return AbortedError(f"cannot send to {topic}: {error.str()}; the producer now sends smaller batches")
        return _rejection(error)


def _rejection(error: KafkaError) -> OutputRejectedError:
    return (TopicRejectedError if error.name() in _BAD_TOPIC else OutputRejectedError)(error.str())
