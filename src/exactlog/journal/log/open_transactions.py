"""Waits for other writers' transactions, and aborts those whose writer seems to be dead.

A journal transaction is sent only when its block ends, so it is normally open for milliseconds. If its writer is
killed, it blocks the partition until the broker's timeout. A process that it blocks therefore fences it after a few
seconds. That is safe for a writer that is only slow: its transaction is aborted as a whole, and it starts again.
"""

import asyncio
import logging
from typing import Final
from uuid import uuid4

from exactlog.client.ports import LATEST, Client, IsolationLevel
from exactlog.core.journal.errors import Retriable
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition

_log = logging.getLogger(__name__)

_GENERATED_ID_PREFIX: Final = "exactlog-journals-"
"""The prefix of the random transactional ids. Only these are fenced, because their writers take them again."""

_PAUSE_S: Final = 0.005


class OpenTransactions:
    """Watches the last stable offsets of the partitions on which this process is blocked.

    Args:
        client: the Kafka client.
        abandoned_after_ms: abort a transaction that has blocked this process for this long. None never aborts one.

    Attributes:
        own_id: the random transactional id of this process, which is never aborted here.
    """

    def __init__(self, client: Client, *, abandoned_after_ms: int | None) -> None:
        self.own_id = f"{_GENERATED_ID_PREFIX}{uuid4()}"
        self._client = client
        self._abandoned_after_ms = abandoned_after_ms
        self._blocked: dict[TopicPartition, tuple[int, float]] = {}  # the last stable offset, and since when

    async def wait_until_stable(self, topic_partition: TopicPartition, offset: int, *, wait_ms: int) -> None:
        """Wait as `becomes_stable` does, before a transaction is written. Raises `Retriable` on a timeout."""
        if not await self.becomes_stable(topic_partition, offset, wait_ms=wait_ms):
            raise Retriable(
                f"the transaction was not committed: an earlier transaction on {topic_partition} was still open "
                f"after {wait_ms} ms",
                hint="`exactlog txn list` shows the open transaction; retry when it has ended",
            )

    async def becomes_stable(self, topic_partition: TopicPartition, offset: int, *, wait_ms: int) -> bool:
        """Wait until every transaction that started before this offset has ended. Return False on a timeout."""
        now = asyncio.get_running_loop().time
        deadline = now() + wait_ms / 1000
        while not await self.is_stable(topic_partition, offset):
            if now() > deadline:
                return False
            await asyncio.sleep(_PAUSE_S)
        return True

    async def is_stable(self, topic_partition: TopicPartition, offset: int) -> bool:
        """Return whether every transaction before this offset has ended. Abort the oldest one if it is abandoned."""
        listed = await self._client.list_offsets({topic_partition: LATEST}, isolation=IsolationLevel.READ_COMMITTED)
        stable_end = listed[topic_partition].offset or 0
        if stable_end >= offset:
            return True
        now = asyncio.get_running_loop().time()
        blocked_at, since = self._blocked.get(topic_partition, (None, now))
        if blocked_at != stable_end:
            self._blocked[topic_partition] = stable_end, now
        elif self._abandoned_after_ms is not None and now - since >= self._abandoned_after_ms / 1000:
            self._blocked[topic_partition] = stable_end, now
            try:
                await self._abort(topic_partition, stable_end)
            except ExactlogError as error:  # the broker's timeout still ends it
                _log.warning("%s: cannot abort the transaction at offset %d: %s", topic_partition, stable_end, error)
        return False

    async def _abort(self, topic_partition: TopicPartition, start: int) -> None:
        client = self._client
        producers = (await client.describe_producers([topic_partition]))[topic_partition]
        ids = [producer.producer_id for producer in producers if producer.txn_start_offset == start]
        for listed in await client.list_transactions(producer_ids=ids) if ids else ():
            name = listed.transactional_id
            is_other_writer = name.startswith(_GENERATED_ID_PREFIX) and name != self.own_id
            if is_other_writer and (found := await client.describe_transaction(name)).is_open:
                _log.warning("%s: aborting transaction %s, whose writer seems to be dead", topic_partition, name)
                await client.fence_producers(name, timeout_ms=found.timeout_ms)
