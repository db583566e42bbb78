"""Finds a partition's archives in the groups that record them, for a reader that may not describe those groups."""

import logging

from exactlog.broker.request_context import RequestContext
from exactlog.core.backup.known_archives_format import archive_group, encode_known, known_archives
from exactlog.core.group.requests import CommittedOffset
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import CONSUMER_OFFSETS

_logger = logging.getLogger(__name__)


async def find_archives(context: RequestContext, name: TopicPartition) -> bytes | ErrorCode:
    """Return the encoded list. An unavailable coordinator is an error, because an empty list would hide records."""
    broker = context.broker
    # An erasure must find the archives, and needs only the permission to delete.
    if not any(context.allows(each, ResourceType.TOPIC, name.topic) for each in (Operation.READ, Operation.DELETE)):
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED
    if (topic := broker.topics.by_name(name.topic)) is None:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    offsets: list[CommittedOffset | None] = []
    while broker.topics.by_name(CONSUMER_OFFSETS) is not None and (len(offsets) < 2 or offsets[-1] is not None):
        group = archive_group(topic.topic_id, len(offsets))
        runner = await broker.groups.load(group)
        if isinstance(runner, ErrorCode):
            return runner
        offsets.append(runner.machine.offsets(group).get(name))
    try:
        return encode_known(known_archives(dict(enumerate(offsets)).get)).encode()
    except DecodeError as error:
        _logger.error("%s: %s; has a client committed to group %s-*?", name, error, archive_group(topic.topic_id))
        return ErrorCode.INVALID_RECORD
