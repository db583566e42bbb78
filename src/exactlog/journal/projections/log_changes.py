"""The errors of a projection whose log, stored state or event classes have changed."""

from collections.abc import Iterable

from exactlog.core.journal.errors import CursorMismatch, HeadLost, ProjectionFailed
from exactlog.core.log.positions import PartitionHistory
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.store_ports import JournalStore


def other_log(name: str, source: object, reason: object) -> CursorMismatch:
    """Build the error for a log that lacks records which the projection has applied."""
    return CursorMismatch(
        f"projection {name} cannot continue in {source}: {reason}",
        hint="call rebuild(), or keep the effects of the lost events and continue with run(accept_loss=True)",
    )


def records_lost(name: str, source: object, reason: object) -> HeadLost:
    """Build the error for records that were deleted before the projection applied them."""
    return HeadLost(
        f"projection {name} cannot continue in {source}: {reason}",
        hint="keep retention.ms and retention.bytes at -1; to continue without these records, open the journals with "
        "a store that has replicated them and call run(accept_loss=True)",
    )


async def check_store(
    name: str, store: JournalStore, topic_partition: TopicPartition, history: PartitionHistory
) -> None:
    """Raise `HeadLost` if neither the log nor the store has the first records of a partition.

    An append takes effect only if its expectation holds, which depends on all earlier records of its journal.
    """
    if not history.intact_from:
        return
    pointer = await store.pointer(topic_partition)
    if pointer is None or pointer.offset + 1 < history.intact_from:
        raise HeadLost(
            f"projection {name} cannot determine which later appends of {topic_partition} took effect, because the "
            f"records before offset {history.intact_from} are in neither the log nor the journals' store",
            hint="pass Journals.open a store that has replicated them, as reads of these journals need too; or call "
            f'journals.accept_log("{topic_partition.topic}") first, which gives up the journals that had such records, '
            "including their later events",
        )


def replay_impossible(name: str, topic: str, oldest: int) -> HeadLost:
    """Build the error for an append whose journal can be read neither from the store nor from the log."""
    return HeadLost(
        f"projection {name} cannot determine whether an append to topic {topic} took effect, because the records "
        f"before offset {oldest} were deleted, and its journal cannot be read from the store",
        hint="fix the cause that the preceding warning names, and run the projection again",
    )


def positions_lost(name: str, positions_topic: str) -> CursorMismatch:
    """Build the error for a projection that has run before, but whose position topic was deleted."""
    return CursorMismatch(
        f"projection {name} has run before, but its positions in topic {positions_topic} were deleted, so it would "
        "write all its output again",
        hint="restore a backup into a new directory, or call rebuild() to write everything again",
    )


def positions_expired(name: str, positions_topic: str) -> CursorMismatch:
    """Build the error for a projection whose position topic has lost its oldest records."""
    return CursorMismatch(
        f"projection {name} has run before, but its positions in topic {positions_topic} have expired or were "
        "deleted, so it would write its output again",
        hint=f"run `exactlog topic alter {positions_topic} --config cleanup.policy=compact`; then call rebuild() to "
        'write everything again, or call delete() and run it with start="latest" to skip the existing events',
    )


def table_lost(name: str, database: str) -> CursorMismatch:
    """Build the error for a projection that has run in a database which no longer has its positions."""
    return CursorMismatch(
        f"projection {name} has run in {database}, but its positions in the table exactlog_projections were deleted, "
        "so it would apply every event again",
        hint="if a migration dropped the table, add positions_table(Base.metadata) to your models; then empty the view "
        "and call the projection's delete() to start afresh, or restore the view and the table from one backup",
    )


def deleted(name: str) -> CursorMismatch:
    """Build the error for a worker whose projection was deleted while it ran."""
    return CursorMismatch(f"projection {name} was deleted", hint="stop its workers; another run starts it afresh")


def skipped_reason(classes: Iterable[str]) -> str:
    return f"an earlier worker has skipped the events of {', '.join(sorted(classes))}"


def gap_reason(key_id: str) -> str:
    return f"events were erased or purged before the projection applied them, first of journal {key_id!r}"


def classes_skipped(name: str, source: object, classes: Iterable[str]) -> ProjectionFailed:
    """Build the error for a worker that handles classes of which the view lacks events."""
    return ProjectionFailed(
        f"projection {name} cannot continue in {source}: {skipped_reason(classes)}",
        hint="stop the old workers and call rebuild(), or do without those events with "
        "run(follow=False, accept_loss=True); next time, start a new worker before a new class is written",
    )
