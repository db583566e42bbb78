"""A processor's producer and consumer, which are created and replaced together.

Two workers can briefly both believe that they own a partition, for example if one was frozen. The group's coordinator
decides between them: each transaction includes the offsets and the consumer's membership, and the coordinator rejects
those of a former member or generation. The output then aborts with them. So every transaction must carry offsets, and
a membership that the coordinator can check. `membership.py` chooses it.

An error before the commit request is followed by an abort, which makes the outcome certain. An error of the commit
request itself proves nothing, because librdkafka may have repeated a request whose first attempt had succeeded.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any, Final

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition, cimpl

from exactlog.core.model.errors import ConfigError
from exactlog.eos.errors import FatalError, FencedError, RetriableError
from exactlog.eos.processing.group.membership import CooperativeGuard, EagerGuard, EpochGuard, MembershipGuard
from exactlog.eos.processing.group.unassigned import UnassignedTopics
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.runtime.admin import GroupPhase, TopicAdmin
from exactlog.eos.runtime.certificates import describe_failure
from exactlog.eos.runtime.interruptions import AbortedError, OutputRejectedError, RestartNeededError
from exactlog.eos.runtime.output import Output
from exactlog.eos.runtime.producer import (
    BAD_RECORD,
    MISSING_TOPIC,
    TOO_LARGE,
    OutputProducer,
    raise_if_permanent,
    raise_if_unwritable,
)
from exactlog.eos.runtime.settings import matches, uses_classic_protocol
from exactlog.eos.runtime.status import LOG_INTERVAL_S

_logger = logging.getLogger("exactlog.eos")

POLL_S: Final = 0.1
_CONNECT_STEP_S: Final = 1.0
_LEAVE_TIMEOUT_S: Final = 1.0
_TIMEOUT_REPORT_S: Final = 2.0
"""librdkafka reports a record's timeout up to a second late. With that report, the transaction is certainly aborted,
and its output is kept. Without it, the outcome would be unknown, and the handler would be called again."""

_FENCED: Final = frozenset({"_FENCED", "PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH", "FENCED_INSTANCE_ID"})
_NOT_A_MEMBER: Final = frozenset({"UNKNOWN_MEMBER_ID", "ILLEGAL_GENERATION", "FENCED_INSTANCE_ID"})


def new_consumer(job: ProcessorJob, settings: dict[str, Any]) -> Consumer:
    """Return a consumer that no agent has patched if the processor traces, or each record would get two spans."""
    return (cimpl.Consumer if job.options.is_traced else Consumer)(settings)


class ClientPair:
    """A producer and a consumer. After a `KafkaException`, only the group's offsets show which input is committed."""

    def __init__(self, job: ProcessorJob, admin: TopicAdmin) -> None:
        self._job = job
        self._options = job.options
        self._admin = admin
        self._settings = settings = job.options.settings
        self.is_classic = uses_classic_protocol(settings.consumer)
        strategies = str(settings.consumer.get("partition.assignment.strategy", ""))
        self.is_eager = self.is_classic and "cooperative-sticky" not in strategies
        self._timeout_s: float = settings.producer["transaction.timeout.ms"] / 1000
        self.has_met_outage = False  # in `initialize`
        self._is_static = "group.instance.id" in settings.consumer
        self._member_id: str | None = None  # at the last assignment
        self._input_topic = job.topics[0]
        self._transaction_expires_at = inf
        job.certificates.note_new_clients()
        marked = {"client.id": f"{settings.consumer.get('client.id', 'rdkafka')}{job.standby_mark}"}
        try:
            self.producer = OutputProducer(settings.producer, job.certificates, is_traced=job.options.is_traced)
            self.consumer: Any = new_consumer(job, job.certificates.watching(settings.consumer | marked))
        except KafkaException as error:
            raise ConfigError(f"confluent-kafka rejects the settings: {error.args[0].str()}") from error
        self._reports = self.producer.reports
        if "oauth_cb" in settings.consumer:  # an old confluent-kafka gets its first token only in a poll
            self.consumer.poll(0)
        self.membership = self._new_guard()
        self._first_input: dict[str, int] | None = None

    def _new_guard(self) -> MembershipGuard:
        if not self.is_classic:
            return EpochGuard(self.consumer, self)
        return EagerGuard(self.consumer) if self.is_eager else CooperativeGuard(self.consumer, self)

    def subscribe(self, check_offsets: Callable[[], None], **callbacks: Callable[..., None]) -> None:
        self._check_offsets = check_offsets
        self.unassigned = UnassignedTopics(
            self._admin, self._options.group, self._job.topics if self.is_classic else ()
        )
        if isinstance(self.membership, CooperativeGuard):
            self._first_input = self._partition_counts()
        self.consumer.subscribe(list(self._job.topics), **callbacks)

    def group_phase(self) -> GroupPhase:
        return self._admin.group_phase(self._options.group)

    def has_input_changed(self) -> bool:
        return self._partition_counts() != self._first_input

    def confirm_partitions(self) -> bool:
        """Check the offsets last, so that they show the commits of a worker that has had a partition in between."""
        if (group := self._admin.describe_group(self._options.group)) is not None:
            own = [each for each in group.members if each.member_id == self.consumer.memberid()]
            given = {partition for each in own for partition in each.assignment.topic_partitions}
            if not given.issuperset(self.consumer.assignment()):
                return False
        self._check_offsets()
        return True

    def _partition_counts(self) -> dict[str, int]:
        """List the subscribed topics. The consumer must not do that, because a change would make it join."""
        listed = self.producer.client.list_topics(timeout=self._timeout_s).topics
        wanted = self._job.topics
        return {name: len(listed[name].partitions) for name in listed if any(matches(each, name) for each in wanted)}

    def initialize(self, *, is_first: bool) -> bool:
        """Fence the previous producer and end its transaction. Return False if the processor was stopped first.

        Only a run's first connection can fail. It shows that the settings work, so a later error is an outage.
        """
        timeout_s = self._options.connect_timeout_s if is_first else None
        began = monotonic()
        servers = self._settings.producer.get("bootstrap.servers")
        while not self._job.is_stopping:
            if (reason := self.producer.try_to_initialize(_CONNECT_STEP_S)) is None:
                self._job.waits.end("broker")
                return True
            self._admin.serve_callbacks()
            self._job.certificates.check()
            self.has_met_outage = self._reports.connection_error is not None
            if is_first and reason.name() == "_AUTHENTICATION":
                raise FatalError(f"cannot log in to {servers}: {reason.str()}", hint="Check the SASL settings.")
            is_outage = self.has_met_outage or monotonic() - began > LOG_INTERVAL_S  # a healthy start can take seconds
            problem = describe_failure(reason.str())
            self._job.waits.begin(
                "broker", f"the broker at {servers}: {problem}", is_logged=timeout_s is None and is_outage
            )
            if timeout_s is not None and monotonic() - began > timeout_s:
                cause = self._job.certificates.expiry or problem
                raise RetriableError(
                    f"cannot start transactions on {servers} within {timeout_s:g} s: {cause}",
                    hint="Check that the broker runs, that the address has its Kafka port and not its HTTP console's, "
                    "and that the security settings match. If the broker starts later, pass connect_timeout_s=None.",
                )
        return False

    def serve_callbacks(self) -> None:
        self.producer.client.poll(0)
        self._admin.serve_callbacks()

    def assign(self, partitions: list[TopicPartition]) -> None:
        """Accept the partitions of a rebalance. librdkafka allows no mix of cooperative and eager strategies."""
        if self.is_eager:
            self.consumer.assign(partitions)
        else:
            self.consumer.incremental_assign(partitions)
        if partitions:
            self._input_topic = partitions[0].topic
        self._check_membership()

    def note_polled(self) -> None:
        """Call this after each round of polls. Raises `RestartNeededError` if the consumer will not rejoin."""
        self.membership.note_polled()
        if self.membership.restart_reason is not None:
            self._check_membership()

    def _check_membership(self) -> None:
        """Raise `FencedError` if a successor has this name, or `RestartNeededError` if the consumer is unusable."""
        previous_id, self._member_id = self._member_id, self.consumer.memberid()
        if self._is_static and previous_id and previous_id != self._member_id:
            # A consumer that rejoins under its name displaces whichever process has that name, even its successor.
            # The successor has fenced this producer, so the producer shows which of the two must stop.
            self._check_producer()
        if self.membership.restart_reason is not None:
            raise RestartNeededError(self.membership.restart_reason)

    def commit(
        self,
        outputs: Sequence[Output],
        offsets: list[TopicPartition],
        *,
        is_trial: bool = False,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        """Commit a batch's output and offsets, or abort them in a trial. Raises `AbortedError` or `KafkaException`.

        An error of `check`, which is called just before the commit, must end these clients, whose `close` aborts.
        """
        membership = self.membership.for_commit()
        if membership is None:
            raise AbortedError("the consumer was removed from its group, or has yet to serve a rebalance")
        self.producer.begin()
        self._transaction_expires_at = deadline = monotonic() + self._timeout_s
        try:
            self.producer.produce(outputs)
            deadline = monotonic() + self._timeout_s
            # The flush comes first, because rejected offsets would discard the queue, and cost a client.
            is_flushed = self.producer.flush(deadline + (0 if self._job.is_stopping else _TIMEOUT_REPORT_S))
            self.producer.client.send_offsets_to_transaction(offsets, membership, self._step_timeout_s(deadline))
            if self._reports.undelivered is not None:  # only now, because the call above names the cause of a purge
                raise KafkaException(self._reports.undelivered[1])
        except KafkaException as error:
            if error.args[0].retriable():
                raise  # the call timed out and is still in progress, so librdkafka would reject an abort
            reason = self.producer.abortable_error() or error.args[0]
            try:
                self._abort(self._step_timeout_s(deadline))
            except KafkaException:  # after a denial of the first partition, the broker has no transaction to abort
                raise_if_permanent(reason, "cannot send the output")
                raise
            raise self._reason_for_abort(reason, outputs) from error
        if is_trial:
            self._abort(self._timeout_s)
            if not is_flushed:
                raise AbortedError("the broker has not responded to the output")
            return
        check()
        if not self.membership.has_kept_partitions():
            self._abort(self._timeout_s)
            raise AbortedError("the consumer has yet to serve a rebalance, which may have moved a partition")
        # No error of the commit is taken as an abort, because an earlier attempt of it may have succeeded.
        self.producer.client.commit_transaction(self._timeout_s)

    def _abort(self, timeout_s: float) -> None:
        """Abort, and take a new epoch if librdkafka has discarded a record.

        librdkafka gives that record's sequence number to the next one. If Apache Kafka had stored the first record and
        lost its response, it would acknowledge the second as a duplicate, and drop it.
        """
        self.producer.client.abort_transaction(timeout_s)
        if self._reports.has_discarded:
            self._replace_producer()

    def _step_timeout_s(self, deadline: float) -> float:
        """Return the timeout of a step after the flush. An outage must not delay a stop by a timeout for each step."""
        if self._job.is_stopping:
            return max(deadline - monotonic(), _LEAVE_TIMEOUT_S)
        return self._timeout_s

    def _reason_for_abort(self, error: KafkaError, outputs: Sequence[Output]) -> Exception:
        if error.name() == "INVALID_PRODUCER_ID_MAPPING":  # an idle id has expired, and librdkafka requests no new one
            self._replace_producer()
        if self._reports.undelivered is None or self._reports.undelivered[1].name().startswith("_PURGE"):
            raise_if_permanent(error, "cannot commit offsets")
            return AbortedError(error.str())
        topic, error = self._reports.undelivered
        if error.name() == "_UNKNOWN_TOPIC":  # librdkafka reports an invalid name only once, and then as unknown
            listed = self.producer.client.list_topics(topic, self._timeout_s).topics[topic].error
            if listed is not None and listed.name() == "TOPIC_EXCEPTION":
                error = listed
        problem = f"cannot send to {topic}: {error.str()}"
        if error.name() == "_MSG_TIMED_OUT":  # librdkafka hides the errors that it has retried
            return AbortedError(f"{problem}; a broker may be down or slow, or its disk may be full")
        if error.name() in TOO_LARGE and self.producer.shrink_batches(topic, outputs):
            self._replace_producer()
            return AbortedError(f"{problem}; the producer now sends smaller batches")
        if error.name() == "_UNKNOWN_PARTITION":
            self.producer.client.list_topics(topic, self._timeout_s)  # the retry then knows a new partition
        if error.name() in BAD_RECORD:
            return OutputRejectedError(problem)
        raise_if_unwritable(error, topic)
        return AbortedError(problem)

    def _replace_producer(self) -> None:
        """Replace only the producer, which keeps the batch. No transaction may be open."""
        self.producer.replace_client()
        self.initialize(is_first=False)

    def check_consumer_error(self, error: KafkaError) -> None:
        """Return only if the consumer may continue. After some errors, librdkafka would skip a batch."""
        if error.name() in MISSING_TOPIC:
            _logger.warning("The processor waits for a topic: %s", error.str())
            return
        if error.name() != "_FATAL" or self._is_static:  # fencing is the only fatal error of the classic protocol
            raise KafkaException(error)
        raise FatalError(f"the consumer failed: {error.str()}")

    def check_not_replaced(self, error: KafkaError) -> None:
        """Raise `FencedError` if a processor with the same name has taken over, so that the two do not take turns.

        Only a successor fences both clients. A transaction timeout fences the producer alone. Apache Kafka fences the
        consumer alone after an outage, because librdkafka forgets its member id and still sends heartbeats.
        """
        if error.name() == "_FATAL" and self._is_static:
            try:
                self._check_producer()
            except KafkaException:
                if self.consumer.memberid():  # then another consumer has really joined under this name
                    raise self._replaced(error) from None
        if error.name() not in _FENCED:
            return
        if not self._is_static:
            raise self._replaced(error)
        if monotonic() >= self._transaction_expires_at and not self.consumer.memberid():
            return  # one outage has ended both the transaction and the session
        deadline = monotonic() + 1 + 2 * int(self._settings.consumer["heartbeat.interval.ms"]) / 1000
        while monotonic() < deadline:
            message = self.consumer.poll(POLL_S)
            if message is not None and message.error() and message.error().name() == "_FATAL":
                raise self._replaced(error)

    def _check_producer(self) -> None:
        """Raise `FencedError` if the idle producer is fenced, and `KafkaException` if that is unknown.

        An empty transaction sends no request, so this adds an offset, and then aborts. If that takes longer than the
        transaction timeout, the coordinator may have fenced the producer for this very transaction.
        """
        expires_at = monotonic() + self._timeout_s
        with suppress(KafkaException):  # `reported_error` may have begun one; the next call repeats any other error
            self.producer.client.begin_transaction()
        offsets = [TopicPartition(self._input_topic, 0, 0)]
        membership = self.consumer.consumer_group_metadata()
        try:
            self.producer.client.send_offsets_to_transaction(offsets, membership, self._timeout_s)
            self.producer.client.abort_transaction(self._timeout_s)
        except KafkaException as failure:
            error = failure.args[0]
            if error.fatal() and error.name() in _FENCED and monotonic() < expires_at:
                raise self._replaced(error) from None
            if error.name() not in _NOT_A_MEMBER:  # the group checks the member after the producer was accepted
                raise
            self.producer.client.abort_transaction(self._timeout_s)

    def _replaced(self, error: KafkaError) -> FencedError:
        return FencedError(
            f"another processor has taken over as {self._settings.producer['transactional.id']}: {error.str()}",
            hint="Give each running processor its own name.",
        )

    def close(self) -> None:
        """Leave the group, also after an interrupt. A member that stayed would hold its partitions for minutes."""
        try:
            self.producer.close()
            self._unsubscribe()
        finally:
            self.producer.client = None
            self.consumer.close()

    def _unsubscribe(self) -> None:
        """Give up the partitions. A static member leaves its group only if it does that before it closes."""
        with suppress(KafkaException):  # a fenced consumer has already been removed
            self.consumer.unsubscribe()
            deadline = monotonic() + _LEAVE_TIMEOUT_S
            while self._has_yet_to_leave() and monotonic() < deadline:
                self.consumer.poll(0.01)

    def _has_yet_to_leave(self) -> bool:
        """A classic member must serve the revocation of an empty assignment too. It forgets its id when it leaves."""
        return bool(self.consumer.assignment() or (self._is_static and self.is_classic and self.consumer.memberid()))


def is_missing_group(error: KafkaError) -> bool:
    """Return whether a heartbeat got GROUP_ID_NOT_FOUND. A fatal error has its cause only in its text."""
    return error.name() == "_FATAL" and KafkaError(KafkaError.GROUP_ID_NOT_FOUND).str() in error.str()
