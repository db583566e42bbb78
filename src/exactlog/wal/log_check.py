"""Checks that a region's data topic still is the log that the open region has read or written.

The metadata maps sequences to offsets, and the client reconnects to a restored broker without an error. Suppose that
the region has written up to offset 100, and the log is restored to offset 60. A read would wait for offsets that do not
exist, and a write would leave a gap in its table. Once the log has grown again, even its end looks right.

So the region compares the topic's id, and the leader epoch of its own last record, with the log's history. A read does
so before it starts, and again before it returns records that came from another leader epoch.
"""

from exactlog.core.log.positions import EpochSource, ReadPosition, check_continuity
from exactlog.core.wal.errors import RegionTopicsError
from exactlog.core.wal.region_meta import RegionMeta
from exactlog.core.wal.region_topics import RegionTopics
from exactlog.wal.ports import EpochReader, WalBackend, history_of


class LogCheck:
    """The position of an open region, which its reader and its writer share.

    Args:
        backend: the region's backend.
        topics: its topics.
        meta: its metadata, whose high watermark is the position's offset.
        epoch: the leader epoch of the record before that offset, or None if it is unknown.

    Attributes:
        failure: the error once the log has changed. It is permanent, because the metadata describes the old log.
    """

    def __init__(self, backend: WalBackend, topics: RegionTopics, meta: RegionMeta, *, epoch: int | None) -> None:
        self.failure: RegionTopicsError | None = None
        self._backend = backend
        self._epochs = backend if isinstance(backend, EpochReader) else None
        self._topics = topics
        self._meta = meta
        self._epoch = epoch
        self._verified_epoch: int | None = None

    def note_write(self) -> None:
        """Record the epoch of entries that have just been appended."""
        self._epoch = self._known_epoch()

    async def verify(self) -> None:
        """Raise `RegionTopicsError` if the data topic lacks records that the metadata reflects."""
        if self.failure is None:
            position = ReadPosition(self._meta.high_watermark, self._meta.topic_id, self._epoch)
            history = await history_of(self._backend, self._topics.data)
            if (change := check_continuity(position, history, EpochSource.LEADER_AFTER_WRITE)) is None:
                self._verified_epoch = history.epochs[-1].epoch if history.epochs else self._known_epoch()
                return
            self.fail(f"has changed: {change.reason}")
        assert self.failure is not None
        raise self.failure.with_traceback(None)

    async def verify_if_leader_changed(self) -> None:
        """Call `verify` unless the leader is known to be the one that it last checked."""
        if self._epochs is not None and self._known_epoch() != self._verified_epoch:
            await self.verify()

    def fail(self, what: str, *, offset: int | None = None) -> RegionTopicsError:
        """Record the change of the data topic, and return the error to raise."""
        self.failure = RegionTopicsError(
            f"region {self._topics.region}: topic {self._topics.data} {what}",
            region=self._topics.region,
            offset=offset,
            hint="open the region again to see which entries are lost",
        )
        return self.failure

    def _known_epoch(self) -> int | None:
        return None if self._epochs is None else self._epochs.known_epoch(self._topics.data)
