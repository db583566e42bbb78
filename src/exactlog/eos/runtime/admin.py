"""A worker's requests about topics. They use confluent-kafka, so they work with every login that it supports."""

import logging
from collections.abc import Collection, Mapping
from concurrent.futures import Future, wait
from enum import Enum, auto
from math import inf
from time import monotonic, sleep
from typing import Any, Final
from uuid import UUID

from confluent_kafka import (
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaException,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, ConfigResource, OffsetSpec  # type: ignore[attr-defined]
from confluent_kafka.cimpl import NewTopic

from exactlog.client.denials import SkippedCheck, warn_of_hidden_settings
from exactlog.core.log.positions import PartitionHistory
from exactlog.core.protocol.messages.list_offsets import DELETED_RECORDS_END
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.errors import FatalError, code_of
from exactlog.eos.runtime.certificates import TlsFiles
from exactlog.eos.runtime.interruptions import RestartNeededError
from exactlog.eos.runtime.settings import RECORD_BYTES_MAX

# ruff: noqa: ANN401  the client's results are not typed

_logger = logging.getLogger("exactlog.eos")

TIMEOUT_S: Final = 5.0
_CREATE_TIMEOUT_S: Final = 30.0
_TIMEOUT_S_MAX: Final = 3600.0
_KEEP_EVERYTHING: Final = {"retention.ms": "-1", "retention.bytes": "-1", "cleanup.policy": "delete"}
_BEING_CREATED: Final = frozenset({"UNKNOWN_TOPIC_OR_PART", "LEADER_NOT_AVAILABLE"})
_REJECTED_SETTING: Final = frozenset({"INVALID_CONFIG", "INVALID_REQUEST", "POLICY_VIOLATION"})
_REJECTED_TOPIC: Final = _REJECTED_SETTING | {"TOPIC_AUTHORIZATION_FAILED", "TOPIC_EXCEPTION"}
_INVISIBLE: Final = frozenset({"UNKNOWN_TOPIC_OR_PART", "TOPIC_AUTHORIZATION_FAILED"})


class GroupPhase(Enum):
    CLASSIC_STABLE = auto()
    CLASSIC_REBALANCING = auto()
    MIXED = auto()
    """The group has a member of the consumer protocol, or cannot be described."""


class TopicAdmin:
    """A client that connects on first use, and again after `close` or a renewal. Requests raise `KafkaException`."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self._settings = settings
        self._client: Any = None
        self._tls_files = TlsFiles({})
        self.retention_check = SkippedCheck()

    def prepare_dead_letter_topic(self, topic: str) -> None:
        """Create the topic with unlimited retention, or warn if its letters can expire."""
        if not self._may_exist(topic):
            try:
                self._create_for_failures(topic, _KEEP_EVERYTHING)
            except KafkaException as error:
                if error.args[0].name() != "TOPIC_ALREADY_EXISTS":
                    _logger.warning(
                        "The processor cannot create the dead-letter topic %s with unlimited retention, so its letters "
                        "may expire. Create it with retention.ms=-1. The error was: %s",
                        *(topic, error.args[0].str()),
                    )
                    return
            else:
                _logger.info("The processor created the dead-letter topic %s with unlimited retention.", topic)
                return
        self.check_dead_letter_retention(topic)

    def check_dead_letter_retention(self, topic: str) -> None:
        """Warn if the topic's letters can expire. Call it again when `retention_check` is due."""
        configs = self.configs(topic, purpose="check that the processor's dead letters never expire")
        self.retention_check.note(is_skipped=not configs)
        if limits := [key for key, kept in _KEEP_EVERYTHING.items() if configs.get(key, kept) != kept]:
            _logger.warning(
                "The dead-letter topic %s has limited retention (%s). To keep its letters, run "
                "`exactlog topic alter %s %s`.",
                *(topic, ", ".join(f"{key}={configs[key]}" for key in limits)),
                *(topic, " ".join(f"-c {key}={_KEEP_EVERYTHING[key]}" for key in limits)),
            )

    def prepare_retry_topic(self, topic: str, *, retention_ms: int) -> None:
        """Create the topic if it is missing."""
        if self.is_visible(topic):
            return
        try:
            self._create_for_failures(topic, _KEEP_EVERYTHING | {"retention.ms": str(retention_ms)})
        except KafkaException as failure:
            error = failure.args[0]
            if error.name() in _REJECTED_TOPIC:
                raise FatalError(
                    f"cannot create the retry topic {topic}: {error.str()}",
                    kafka_error=code_of(error.code()),
                    hint=f"Create it with retention.ms={retention_ms}, or allow the user to. The user needs read and "
                    "write on it.",
                ) from failure
            if error.name() != "TOPIC_ALREADY_EXISTS":
                raise
        else:
            _logger.info("The processor created the retry topic %s with retention.ms=%d.", topic, retention_ms)

    def is_visible(self, topic: str) -> bool:
        """Return whether a topic exists and the user may describe it. This never creates it."""
        try:
            self.describe(topic)
        except KafkaException as error:
            if error.args[0].name() not in _INVISIBLE:
                raise
            return False
        return True

    def topic_names(self) -> list[str]:
        return list(self._connected().list_topics(timeout=TIMEOUT_S).topics)

    def high_watermarks(self, topics: Collection[str]) -> dict[PartitionKey, int]:
        """Return the end of each partition, including open transactions. A missing topic has no partitions."""
        partitions = []
        for topic in topics:
            try:
                partitions += [(topic, each.id) for each in self.describe(topic).partitions]
            except KafkaException as error:
                if error.args[0].name() != "UNKNOWN_TOPIC_OR_PART":
                    raise
        return self._offsets(partitions, OffsetSpec.latest()) if partitions else {}  # type: ignore[no-untyped-call]

    def stable_ends(self, partitions: Collection[PartitionKey]) -> dict[PartitionKey, int]:
        """Return the end of each partition, or the start of its first open transaction."""
        latest = OffsetSpec.latest()  # type: ignore[no-untyped-call]
        return self._offsets(partitions, latest, IsolationLevel.READ_COMMITTED)

    def configs(self, topic: str, *, purpose: str) -> dict[str, str]:
        """Return a topic's settings, or none if they cannot be read. The warning of a denial names the purpose."""
        resource = ConfigResource("topic", topic)
        try:
            entries = self._result(self._connected().describe_configs([resource], request_timeout=TIMEOUT_S)[resource])
        except KafkaException as error:
            if error.args[0].name() == "TOPIC_AUTHORIZATION_FAILED":
                warn_of_hidden_settings(_logger, topic, purpose)
            else:
                _logger.info("Cannot read the settings of topic %s: %s", topic, error.args[0].str())
            return {}
        return {name: entry.value for name, entry in entries.items()}

    def readable_configs(self, topics: Collection[str]) -> dict[str, dict[str, str]]:
        """Return the settings of several topics with one request. A denied topic is left out, without a warning."""
        resources = [ConfigResource("topic", topic) for topic in topics]
        found = {}
        for resource, request in self._connected().describe_configs(resources, request_timeout=TIMEOUT_S).items():
            try:
                found[resource.name] = {name: entry.value for name, entry in self._result(request).items()}
            except KafkaException as error:
                _logger.debug("The processor cannot read the settings of topic %s: %s", resource.name, error)
        return found

    def describe(self, topic: str) -> Any:
        requests = self._connected().describe_topics(TopicCollection([topic]), request_timeout=TIMEOUT_S)
        return self._result(requests[topic])

    def output_partition_count(self, topic: str, *, creation_s_max: float) -> int:
        """Ask as a producer does, so that the broker creates a missing topic if it would do so for the output.

        Apache Kafka reports the topic as unknown until it has created it.
        """
        deadline = monotonic() + creation_s_max
        while (found := self._connected().list_topics(topic, TIMEOUT_S).topics[topic]).error is not None:
            if found.error.name() not in _BEING_CREATED or monotonic() >= deadline:
                raise KafkaException(found.error)
            sleep(0.05)
        return len(found.partitions)

    def topic_id(self, topic: str) -> str | None:
        return _uuid(self.describe(topic).topic_id)

    def group_offsets(self, group: str) -> list[TopicPartition]:
        """Return all of a group's committed offsets, without waiting for open transactions."""
        wanted = [ConsumerGroupTopicPartitions(group)]
        request = self._connected().list_consumer_group_offsets(wanted, request_timeout=_TIMEOUT_S_MAX)[group]
        offsets: list[TopicPartition] = self._coordinator_result(request).topic_partitions or []
        for each in offsets:
            if each.error is not None:
                raise KafkaException(each.error)
        return offsets

    def begin_commit(self, group: str, offsets: list[TopicPartition]) -> Future[Any]:
        """Send offsets without waiting. The caller must end a slow request with `close`; see `_coordinator_result`."""
        wanted = [ConsumerGroupTopicPartitions(group, offsets)]
        requests = self._connected().alter_consumer_group_offsets(wanted, request_timeout=_TIMEOUT_S_MAX)
        request: Future[Any] = requests[group]
        return request

    def group_phase(self, group: str) -> GroupPhase:
        found = self._classic_group(group)
        if found is None:
            return GroupPhase.MIXED
        return GroupPhase.CLASSIC_STABLE if found.state.name == "STABLE" else GroupPhase.CLASSIC_REBALANCING

    def describe_group(self, group: str) -> Any:
        """Describe a group, or return None if it is missing or denied. A member's hidden topic can cause a denial."""
        request = self._connected().describe_consumer_groups([group], request_timeout=_TIMEOUT_S_MAX)[group]
        try:
            return self._coordinator_result(request)
        except KafkaException as error:
            if not error.args[0].name().endswith(("GROUP_ID_NOT_FOUND", "AUTHORIZATION_FAILED")):
                raise
            return None

    def assigned_topics(self, group: str) -> set[str] | None:
        """Return the topics of which some member has a partition, or None unless the group is classic and stable."""
        found = self._classic_group(group)
        if found is None or found.state.name != "STABLE":
            return None
        return {each.topic for member in found.members for each in member.assignment.topic_partitions}

    def ranges(self, partitions: Collection[PartitionKey]) -> dict[PartitionKey, PartitionHistory]:
        """Return histories that have only the topic's id and the range of offsets."""
        ids = {topic: self.topic_id(topic) for topic in {topic for topic, _ in partitions}}
        starts = self._offsets(partitions, OffsetSpec.earliest())  # type: ignore[no-untyped-call]
        ends = self._offsets(partitions, OffsetSpec.latest())  # type: ignore[no-untyped-call]
        return {
            each: PartitionHistory(topic_id=ids[each[0]], start_offset=starts[each], end_offset=ends[each])
            for each in partitions
        }

    def is_exactlog(self, partition: PartitionKey) -> bool:
        """Return whether a partition's broker reports its deleted records, as no other does."""
        query = OffsetSpec.for_timestamp(DELETED_RECORDS_END)
        return self._offsets([partition], query)[partition] >= 0

    def serve_callbacks(self) -> None:
        """Let an idle client refresh its token, because it would otherwise renew its session with an expired one."""
        if self._client is not None:
            self._client.poll(0)

    def close(self) -> None:
        self._client = None

    def _classic_group(self, group: str) -> Any:
        """Describe a group. Return None if that fails, or if it has a member of the consumer protocol."""
        try:
            found = self.describe_group(group)
        except KafkaException as error:
            _logger.info("The processor cannot describe group %s: %s", group, error.args[0].str())
            return None
        is_mixed = found is None or not found.members or found.type.name == "CONSUMER"
        return None if is_mixed else found

    def _create_for_failures(self, topic: str, configs: Mapping[str, str]) -> None:
        """Lift the size limit if the broker allows it, because a letter or a retry is larger than its record."""
        try:
            self.create(topic, {**configs, "max.message.bytes": str(RECORD_BYTES_MAX)})
        except KafkaException as error:
            if error.args[0].name() not in _REJECTED_SETTING:
                raise
            _logger.info("The topic %s gets the default size limit: %s", topic, error.args[0].str())
            self.create(topic, configs)

    def create(self, topic: str, configs: Mapping[str, str], *, partitions: int = -1) -> None:
        new = NewTopic(topic, num_partitions=partitions, config=dict(configs))
        self._result(self._connected().create_topics([new], request_timeout=_CREATE_TIMEOUT_S)[topic])

    def _may_exist(self, topic: str) -> bool:
        try:
            self.describe(topic)
        except KafkaException as error:  # the attempt to create it reports any other lasting error
            if error.args[0].name() != "TOPIC_AUTHORIZATION_FAILED":
                return False
            _logger.warning("The topic %s is hidden or missing: the user needs write on the topic.", topic)
        return True

    def _offsets(
        self,
        partitions: Collection[PartitionKey],
        which: object,
        isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    ) -> dict[PartitionKey, int]:
        wanted = {TopicPartition(*partition): which for partition in partitions}
        requests = self._connected().list_offsets(wanted, isolation_level=isolation, request_timeout=TIMEOUT_S)
        try:
            return {(each.topic, each.partition): self._result(request).offset for each, request in requests.items()}
        except KafkaException:
            self.close()  # after a broker's restart, this client would keep sending the old leader epoch
            raise

    def _connected(self) -> Any:
        if self._client is None or self._tls_files.have_changed():
            self._tls_files = TlsFiles(self._settings)
            self._client = AdminClient(dict(self._settings))
        return self._client

    def _coordinator_result(self, request: Future[Any]) -> Any:
        """Wait for a request to the group's coordinator.

        librdkafka aborts the process if it finds the coordinator after such a request has timed out. So the request
        must have the longest timeout, and a slow one is ended by closing the client.
        """
        if not self._wait(request, TIMEOUT_S):
            self.close()
            raise RestartNeededError(f"the group's coordinator did not respond within {TIMEOUT_S:g} s")
        return request.result()

    def _result(self, request: Future[Any]) -> Any:
        self._wait(request, inf)
        return request.result()

    def _wait(self, request: Future[Any], timeout_s: float) -> bool:
        """Return whether a request has ended in time. A `TimeoutError` could be confused with a signal handler's."""
        deadline = monotonic() + timeout_s
        while True:
            self._client.poll(0)  # serves the callbacks for logs and tokens
            if wait([request], 0.1).done or monotonic() >= deadline:
                return request.done()


def _uuid(topic_id: Any) -> str | None:
    high = topic_id.get_most_significant_bits() % 2**64
    low = topic_id.get_least_significant_bits() % 2**64
    return str(UUID(int=high << 64 | low)) if high or low else None
