"""The loop of a processor: poll, call the handler, and commit.

The handler runs before the transaction begins, and its output is buffered. A slow handler therefore cannot time a
transaction out, and a failed one has written nothing.

The consumer never seeks. Instead, `_batch` always holds every record between the group's offsets and the consumer's
positions, in order. A record leaves it in one of three ways:

1. Its transaction commits. After an abort it stays, and its output is sent again.
2. Its partition is revoked. The next owner starts at the group's offset.
3. Both clients are replaced, which follows every error with an unknown outcome. The new producer ends the transaction,
   and the new consumer then starts at the group's offsets.
"""

import logging
from asyncio import CancelledError
from collections.abc import Callable, Sequence
from time import monotonic, sleep
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException, TopicPartition

from exactlog.core.model.errors import ConfigError
from exactlog.eos.blocks import retry_pause_s
from exactlog.eos.errors import RecordFailedError
from exactlog.eos.processing.backlog import Backlog
from exactlog.eos.processing.batch import ANY_PARTITION, CURRENT_TIME, Handled, Output, ProcessorTransaction
from exactlog.eos.processing.clients import POLL_S, AbortedError, Clients, OutputRejectedError, raise_if_permanent
from exactlog.eos.processing.settings import Job
from exactlog.eos.processing.stable_offsets import stable_offsets

# ruff: noqa: ANN401, SLF001  a Message's accessors are typed as optional; the transaction's fields are hidden from users

_logger = logging.getLogger("exactlog.eos")

CONNECT_TIMEOUT_S: Final = 30.0
BATCH_DURATION_S_MAX: Final = 0.1
BATCH_BYTES_MAX: Final = 8 * 2**20
POLL_OVERRUNS_MAX: Final = 3
_HEADER_PREFIX: Final = "__dlq.errors."
_REASON_CHARACTERS_MAX: Final = 1_000


class Loop:
    """One run of a processor. `finish` completes a handler's result, such as a coroutine."""

    def __init__(self, job: Job, finish: Callable[[object, ProcessorTransaction], None], *, follow: bool) -> None:
        self._job = job
        self._finish = finish
        self._follow = follow
        self._is_polling = False  # False while the clients are closed, which can still run their callbacks
        self._backlog: Backlog | None = None
        self._batch: list[Handled] = []
        self._late_sends: list[ConfigError] = []
        self._records_per_transaction = job.batch_records_max
        # These three count since the last commit.
        self._failures = 0
        self._rejections = 0
        self._poll_overruns = 0

    def run(self) -> None:
        timeout_s: float | None = CONNECT_TIMEOUT_S
        while not self._job.is_stopping:
            clients = Clients(self._job.settings)
            try:
                clients.initialize(timeout_s=timeout_s, is_stopping=lambda: self._job.is_stopping)
                timeout_s = None  # the settings work, so a later failure to connect is an outage
                if not self._job.is_stopping:
                    self._is_polling = True
                    self._process(clients)
            except Exception as error:
                if (reported := clients.reported_error(error)) is None:
                    raise
                self._check_can_restart(clients, reported)
            else:
                return
            finally:
                self._is_polling = False
                clients.close()
            self._batch.clear()
            self._rejections = 0
            self._back_off()

    def _check_can_restart(self, clients: Clients, error: KafkaError) -> None:
        raise_if_permanent(error, f"group {self._job.group} cannot process {', '.join(self._job.topics)}")
        if self._job.is_named:
            clients.check_not_replaced(error)
        _logger.warning("The processor restarts from the offsets of group %s: %s", self._job.group, error.str())

    def _process(self, clients: Clients) -> None:
        if not self._follow and self._backlog is None:
            self._backlog = Backlog(clients.consumer, self._job.topics)
        clients.consumer.subscribe(
            list(self._job.topics),
            on_assign=self._wait_for_stable_offsets,
            on_revoke=self._discard,
            on_lost=self._discard,
        )
        while not self._job.is_stopping:
            clients.serve_callbacks()
            try:
                is_idle = self._fill_batch(clients)
            except RecordFailedError:
                if self._commit_batch(clients):
                    raise
                # The consumer is past the failed record, which is not in the batch, so it must not continue.
                raise KafkaException(KafkaError(KafkaError._FAIL, "a transaction was aborted")) from None
            if not self._commit_batch(clients):
                self._back_off()
            elif self._backlog is not None and self._backlog.is_consumed(clients.consumer, is_idle=is_idle):
                return

    def _wait_for_stable_offsets(self, consumer: Any, partitions: Sequence[TopicPartition]) -> None:
        """Delay an assignment until its previous owner's transaction has ended.

        librdkafka waits for that too. But if another rebalance interrupts its wait on Apache Kafka, it takes the
        group for one without offsets, and applies `auto.offset.reset`.
        """
        assigned = [(each.topic, each.partition) for each in partitions]
        while assigned and self._is_polling and not self._job.is_stopping:
            if stable_offsets(consumer, assigned) is not None:
                return
            sleep(POLL_S)

    def _discard(self, _consumer: object, partitions: Sequence[TopicPartition]) -> None:
        revoked = {(each.topic, each.partition) for each in partitions}
        self._batch[:] = [each for each in self._batch if (each[0].topic(), each[0].partition()) not in revoked]
        self._rejections = 0

    def _fill_batch(self, clients: Clients) -> bool:
        """Handle records until the batch is full or old, or none is waiting. Return whether none is waiting.

        Each poll takes one record, because `consume` can return records from both sides of a rebalance.
        """
        job = self._job
        batch = self._batch
        poll = clients.consumer.poll
        size_bytes = 0
        record = poll(POLL_S)
        # After an abort, one poll serves a rebalance. More would let the batch grow for as long as commits fail.
        deadline = 0.0 if batch else monotonic() + BATCH_DURATION_S_MAX
        while record is not None:
            if record.error() is None:
                size_bytes += len(record) + self._handle(record)
            else:
                self._handle_event(record, clients)
            is_full = len(batch) >= job.batch_records_max or size_bytes >= BATCH_BYTES_MAX
            if is_full or job.is_stopping or monotonic() >= deadline:
                return False
            record = poll(0)
        return True

    def _handle(self, record: Any) -> int:
        """Add a record to the batch, unless the processor is stopped while it fails. Return the size of its output."""
        attempts = 0
        while True:
            transaction = ProcessorTransaction()
            try:
                if (result := self._job.handle(record, transaction)) is not None:
                    self._finish(result, transaction)
            except (Exception, CancelledError) as error:  # noqa: BLE001  the user's code
                transaction._late_sends = []  # nothing is lost, because this call's output is discarded
                attempts += 1
                if attempts <= self._job.retries:
                    _logger.warning("The handler failed on %s, and is called again: %r", _position(record), error)
                    self._pause(retry_pause_s(attempts))
                if self._job.is_stopping:
                    return 0  # the shutdown may have caused the failure, so the next run gets the record
                if attempts > self._job.retries:
                    self._batch.append(self._dead_letter(record, error))
                    return 0
            else:
                transaction._late_sends = self._late_sends
                self._batch.append((record, record.offset() + 1, transaction._outputs))
                return transaction._size_bytes

    def _handle_event(self, event: Any, clients: Clients) -> None:
        error = event.error()
        if error.name() == "_PARTITION_EOF":
            # The end may follow markers and aborted records. Committing it brings the group's lag to zero.
            if event.offset() > clients.committed_offsets.get((event.topic(), event.partition()), 0):
                self._batch.append((event, event.offset(), []))
        elif error.name() == "_MAX_POLL_EXCEEDED":
            self._poll_overruns += 1
            if self._poll_overruns >= POLL_OVERRUNS_MAX:
                raise ConfigError(
                    f"the handler keeps taking too long for one record: {error.str()}",
                    hint="Raise max.poll.interval.ms above the time of the slowest record, including its retries.",
                )
        else:
            clients.check_consumer_error(error)

    def _commit_batch(self, clients: Clients) -> bool:
        """Commit the batch, and return False if an aborted part of it remains.

        An abort halves the transactions, which finds the one record whose output is rejected.
        """
        if self._late_sends:
            raise self._late_sends[0]  # the handler loses output, and its own thread may have swallowed the error
        while part := self._batch[: self._records_per_transaction]:
            try:
                clients.commit(part)
            except AbortedError as error:
                _logger.warning("A transaction of group %s was aborted, and is retried: %s", self._job.group, error)
                self._records_per_transaction = max(len(part) // 2, 1)
                if not isinstance(error, OutputRejectedError):
                    return False
                if len(part) == 1:
                    self._count_rejection(error)
            else:
                del self._batch[: len(part)]
                self._records_per_transaction = min(2 * self._records_per_transaction, self._job.batch_records_max)
                self._failures = self._rejections = self._poll_overruns = 0
        return True

    def _count_rejection(self, error: OutputRejectedError) -> None:
        """Replace the first record's output with a dead letter once it has used its retries."""
        self._rejections += 1
        if self._rejections <= max(self._job.retries, 1):
            return
        self._rejections = 0
        record, _, outputs = self._batch[0]
        if isinstance(outputs, _DeadLetter):
            raise _record_failed(
                record, error, "Make the dead-letter topic and message.max.bytes accept it."
            ) from error
        self._batch[0] = self._dead_letter(record, error)

    def _dead_letter(self, record: Any, error: BaseException) -> Handled:
        """Return the record with a dead letter as its only output. Raises `RecordFailedError` without such a topic."""
        topic = self._job.dead_letter_topic
        if topic is None:
            raise _record_failed(record, error, "Fix the handler, or pass dead_letter_topic= to continue.") from error
        _logger.error("The processor sends %s to %s.", _position(record), topic, exc_info=error)
        facts = {
            "topic": record.topic(),
            "partition": record.partition(),
            "offset": record.offset(),
            "group": self._job.group,
            "message": _reason(error),
        }
        headers = [header for header in record.headers() or () if not header[0].startswith(_HEADER_PREFIX)]
        headers += [(_HEADER_PREFIX + name, str(fact).encode(errors="replace")) for name, fact in facts.items()]
        letter = (topic, record.value(), record.key(), ANY_PARTITION, CURRENT_TIME, headers)
        return record, record.offset() + 1, _DeadLetter([letter])

    def _back_off(self) -> None:
        self._failures += 1
        self._pause(retry_pause_s(self._failures))

    def _pause(self, seconds: float) -> None:
        for _ in range(round(seconds / POLL_S)):
            if not self._job.is_stopping:
                sleep(POLL_S)


class _DeadLetter(list[Output]):
    """The output of a record that failed."""


def _position(record: Any) -> str:
    return f"the record at offset {record.offset()} of {record.topic()}-{record.partition()}"


def _reason(error: BaseException) -> str:
    if isinstance(error, BaseExceptionGroup):  # a TaskGroup's own message names no cause
        return "; ".join(map(_reason, error.exceptions))[:_REASON_CHARACTERS_MAX]
    return f"{type(error).__name__}: {error}"[:_REASON_CHARACTERS_MAX]


def _record_failed(record: Any, error: BaseException, hint: str) -> RecordFailedError:
    message = f"cannot process {_position(record)}: {_reason(error)}"
    return RecordFailedError(
        message, topic=record.topic(), partition=record.partition(), offset=record.offset(), hint=hint
    )
