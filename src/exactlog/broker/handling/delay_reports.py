"""Accepts and returns the delays that a processor's workers report. See docs/formats/delay_report.md."""

from collections.abc import Callable

from exactlog.broker.request_context import RequestContext
from exactlog.broker.services import BrokerServices
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.messages.offset_commit import DELAY_REPORT_PARTITION, SCHEDULED_RUN, OffsetCommitRequest
from exactlog.core.protocol.messages.offset_fetch import DelayReport, ReportedDelay


def accept_delay_report(request: OffsetCommitRequest, errors: list[list[ErrorCode]], context: RequestContext) -> None:
    """Keep the delays in a request without valid offsets, and replace the errors of their partitions.

    A partition is reported as unknown only after the permissions on the group and the topic were checked.
    """
    topics, runner = context.broker.topics, context.broker.groups.find(request.group_id)
    if runner is None or not runner.machine.has_group(request.group_id):
        return
    delays_ms, is_scheduled = {}, False
    for topic, of_topic in zip(request.topics, errors, strict=True):
        known = topics.by_name(topic.name) if topic.name else topics.by_id(topic.topic_id)
        for index, part in enumerate(topic.partitions):
            is_report = part.partition_index == DELAY_REPORT_PARTITION and part.committed_offset >= 0
            if is_report and known is not None and of_topic[index] is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                delays_ms[known.name] = part.committed_offset
                is_scheduled = (part.committed_metadata or "").startswith(SCHEDULED_RUN)  # librdkafka adds a NUL
                of_topic[index] = ErrorCode.NONE
    if delays_ms:
        runner.machine.note_delays(request.group_id, delays_ms, is_scheduled=is_scheduled)


def delay_report(services: BrokerServices, group_id: str, may_describe: Callable[[str], bool]) -> DelayReport:
    """Return a group's reported delays in the topics that exist and are visible."""
    found, is_between_runs = [], False
    if (runner := services.groups.find(group_id)) is not None:
        shard = runner.machine
        is_between_runs = group_id in shard.scheduled and not shard.subscribed_topics(group_id)
        for name, delay_ms in shard.delays_ms.get(group_id, {}).items():
            if (topic := services.topics.by_name(name)) is not None and may_describe(name):
                offsets = shard.offsets(group_id)
                commits = (offsets.get(TopicPartition(name, index)) for index in range(topic.partition_count))
                times = tuple(-1 if each is None else each.commit_timestamp_ms for each in commits)
                found.append(ReportedDelay(name=name, delay_ms=delay_ms, commit_times_ms=times))
    return DelayReport(now_ms=services.clock.now_ms(), topics=tuple(found), is_between_runs=is_between_runs)
