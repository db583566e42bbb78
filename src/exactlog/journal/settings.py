"""The settings of the event journal."""

import socket
from enum import Enum
from typing import Final

from msgspec import Struct

from exactlog import __version__
from exactlog.core.journal.action_index import ACTIONS_MAX
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.new_actions import Writer
from exactlog.core.journal.validation import check_number


class ReadBarrier(Enum):
    """How a read determines the offset up to which it must see the log.

    END_OFFSET requests the partition's end offset. It writes nothing, and needs no fetch if the store is up to date.
    MARK writes a mark and uses its offset, as kafka-journal does. It needs write access, and relies only on the order
    of the log. END_OFFSET is always used for a topic that is compacted or not known to hold journals.
    """

    MARK = "mark"
    END_OFFSET = "end_offset"


class JournalSettings(Struct, frozen=True, kw_only=True):
    """The settings of a `Journals`.

    Attributes:
        barrier: how a read finds the end of the log.
        no_progress_ms: a read of the log raises `Retriable` if no record arrives for this long.
        buffer_actions_max: a scan buffers up to this many of the journal's actions, to avoid fetching them again.
        buffer_bytes_max: the limit for the payload bytes in that buffer.
        head_cache: keep a summary of each partition's unreplicated tail (its head), so that reads need not scan it.
        cache_wait_ms: a read stops waiting for the head cache when the cache has not advanced for this long.
        cache_idle_ms: the head cache drops a partition that has not been read for this long.
        cache_steps_max: the limit for the head cache's summaries per partition, roughly in journals.
        cache_actions_max: the limit for the head cache's index per partition, in actions of 8 bytes each. A read scans
            the part of the unreplicated tail that is older.
        pointer_ms: the interval at which the head cache polls the store's pointer and the log.
        append_attempts_max: how often an append is renumbered and retried when other writers are first.
        conflict_events_max: the most events that a `Conflict` carries.
        journals_remembered_max: the number of journals whose state a writer caches.
        remembered_ms: how long a cached state is used to number an append, or to load an entity without the store.
        recent_bytes_max: the memory for the events of recently loaded entities. One entity may take a quarter of it.
        replication_factor: the replication factor of topics that the journal creates. None uses the cluster's default.
        transaction_timeout_ms: the broker aborts a transaction after this long.
        abandoned_after_ms: abort another process's transaction once it has blocked this process for this long without
            growing, because its writer is probably dead. None never does, and one with an explicit id is never aborted.
    """

    barrier: ReadBarrier = ReadBarrier.END_OFFSET
    no_progress_ms: int = 10_000
    buffer_actions_max: int = 1_000
    buffer_bytes_max: int = 4 * 1024 * 1024
    head_cache: bool = True
    cache_wait_ms: int = 1_000
    cache_idle_ms: int = 600_000
    cache_steps_max: int = 10_000
    cache_actions_max: int = ACTIONS_MAX
    pointer_ms: int = 1_000
    append_attempts_max: int = 20
    conflict_events_max: int = 100
    journals_remembered_max: int = 10_000
    remembered_ms: int = 5_000
    recent_bytes_max: int = 32 * 1024 * 1024
    replication_factor: int | None = None
    transaction_timeout_ms: int = 60_000
    abandoned_after_ms: int | None = 3_000

    def __post_init__(self) -> None:
        if type(self.barrier) is not ReadBarrier:
            raise JournalInputError(f"barrier must be ReadBarrier.END_OFFSET or ReadBarrier.MARK, not {self.barrier!r}")
        for name in self.__struct_fields__:
            value, lowest = getattr(self, name), int(name == "append_attempts_max")
            if name == "abandoned_after_ms" and value is None:
                continue
            if name.endswith(("_ms", "_max")):
                check_number(name, value, lowest=lowest)


THIS_WRITER: Final = Writer(origin=socket.gethostname(), version=__version__)
"""The default `writer` of `Journals.open`."""
