"""Validates the partitions of an offset commit: they must exist, and the client must be allowed to read them."""

from collections.abc import Iterator, Sequence

from exactlog.broker.request_context import RequestContext
from exactlog.core.group.requests import NewOffset
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.protocol.messages.offset_commit import OffsetCommitRequestTopic
from exactlog.core.protocol.messages.txn_offset_commit import TxnOffsetCommitRequestTopic

type RequestedTopic = OffsetCommitRequestTopic | TxnOffsetCommitRequestTopic


class RequestedOffsets:
    """The offsets of one request, split into those to commit and those that have an error.

    Attributes:
        offsets: the offsets to commit, in request order.
    """

    def __init__(self, topics: Sequence[RequestedTopic], context: RequestContext, *, by_id: bool) -> None:
        self._found = [list(_look_up(topic, context, by_id=by_id)) for topic in topics]
        self.offsets = tuple(found for of_topic in self._found for found in of_topic if isinstance(found, NewOffset))

    def merge(self, errors: Sequence[ErrorCode]) -> list[list[ErrorCode]]:
        """Merge the results for `offsets` with the validation errors, giving one list of codes per topic."""
        left = iter(errors)
        return [
            [next(left) if isinstance(found, NewOffset) else found for found in of_topic] for of_topic in self._found
        ]


def _look_up(topic: RequestedTopic, context: RequestContext, *, by_id: bool) -> Iterator[NewOffset | ErrorCode]:
    topics = context.broker.topics
    known = topics.by_id(topic.topic_id) if by_id else topics.by_name(topic.name)
    name = known.name if known is not None else topic.name
    error = ErrorCode.NONE
    if by_id and known is None:
        error = ErrorCode.UNKNOWN_TOPIC_ID
    elif not context.allows(Operation.READ, ResourceType.TOPIC, name):
        error = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    for part in topic.partitions:
        if error is not ErrorCode.NONE:
            yield error
        elif known is None or not 0 <= part.partition_index < known.partition_count:
            yield ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        else:
            yield NewOffset(
                TopicPartition(name, part.partition_index),
                Offset(part.committed_offset),
                part.committed_leader_epoch,
                part.committed_metadata or "",
                known.topic_id,
            )
