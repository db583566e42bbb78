"""Lets an erasure find the journal's data in the topics from which its topic was copied.

A source that exists may be in use, so it is only reported. A deleted source leaves rows in the store that no action in
the log can reach, so they are purged directly.
"""

import logging
from collections.abc import Sequence

from exactlog.core.journal.batches import PurgeBatch
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey
from exactlog.core.model.errors import KafkaError, NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.store_binding import describe
from exactlog.journal.log.store_positions import StorePositions
from exactlog.journal.parts import Parts
from exactlog.journal.store_ports import IdentifiedStore, JournalStore

_log = logging.getLogger(__name__)


async def record_source(store: JournalStore, *, source: str, target: str) -> None:
    """Record a copy within one log and one store."""
    if isinstance(store, IdentifiedStore):
        sources = [source, *await _sources_of(store, source)]
        await store.put_setting(_setting_of(target), ",".join(sources), replace=True)


async def erase_from_sources(parts: Parts, topic: str, key_ids: Sequence[str]) -> None:
    """Delete these journals' rows of each deleted source of a topic, and warn about the other sources."""
    for source in await _sources_of(parts.store, topic):
        if await _is_deleted(parts, source):
            # To a process that has read a retired topic, a further read would look like a loss of the store's writes.
            is_retired = (await StorePositions.read(parts.store, source)).is_empty
            for key_id in key_ids:
                key = JournalKey(source, key_id)
                if not is_retired:
                    await _purge_rows(parts, key)
                await parts.store.delete_snapshots(key, to_seq_nr=SEQ_NR_MAX)
        else:
            _log.warning(
                "topic %s was copied from %s, which may still have the erased events; erase them there too, or retire "
                "that topic and repeat this erasure",
                topic,
                source,
            )


def _setting_of(topic: str) -> str:
    return f"exactlog-copied-from:{topic}"


async def _sources_of(store: JournalStore, topic: str) -> list[str]:
    if isinstance(store, IdentifiedStore) and (sources := await store.setting(_setting_of(topic))):
        return sources.split(",")
    return []


async def _is_deleted(parts: Parts, topic: str) -> bool:
    try:
        await describe(parts.client, topic)
    except NotFoundError:
        return True
    except KafkaError as error:  # the caller may have no rights on a retired topic
        if error.retryable:
            raise
        _log.warning("cannot check whether topic %s exists: %s", topic, error)
    return False


async def _purge_rows(parts: Parts, key: JournalKey) -> None:
    store = parts.store
    if (head := await store.head(key)) is not None:
        applied: int = head.place.offset
        if (pointer := await store.pointer(TopicPartition(key.topic, head.place.partition))) is not None:
            applied = max(applied, pointer.offset)
        writer = store.topic(key.topic).partition(head.place.partition).key(key.id)
        await writer.apply([PurgeBatch(offset=applied + 1)], now_ms=parts.clock.now_ms())
