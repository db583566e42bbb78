"""A data directory whose partitions a test opens, writes and crashes step by step, without a loop or threads."""

from collections import deque
from uuid import UUID

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.append_conditions import AppendConditions
from exactlog.core.deltalog.commit_journal_format import JOURNAL_DIRECTORY
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.metrics import Registry
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header, iter_headers
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.core.record.record_format import decode_records
from exactlog.storage.engines.commit_journal import CommitJournal
from exactlog.storage.engines.commit_journal_engine import CommitJournalEngine
from exactlog.storage.engines.commit_journal_replay import remove_replayed_files, replay_commit_journal
from exactlog.storage.engines.files_engine import FilesEngine
from exactlog.storage.engines.port import SyncFailed
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.partition.partition_log import AppendRejected
from exactlog.storage.partition_store import NodeSettings, PartitionStore
from exactlog.storage.settings import FlushMode

TOPIC_ID = UUID("0b2f6c1e-6a3f-4f0e-9f57-3c1d2e4a5b60")
ORDERS = TopicPartition("orders", 0)
FIRST_MS = 1_762_539_302_883
ROOT = "/data"
DIRECTORY = f"{ROOT}/topic=orders-part=0"
DELTA_LOG = f"{DIRECTORY}/_delta_log"
JOURNAL = f"{ROOT}/{JOURNAL_DIRECTORY}"


class ManualClock:
    """A clock that moves only when a test changes it."""

    def __init__(self):
        self.time_ms = FIRST_MS

    def now_ms(self):
        return self.time_ms

    def monotonic_ms(self):
        return self.time_ms


class BackgroundByHand:
    """Runs background work immediately. While `is_held` is true, work runs only when `run` is called."""

    def __init__(self):
        self.is_held = False
        self.failed_sync = None
        self.pending = deque()

    def lane(self):
        return self

    def submit(self, work, then):
        self.pending.append((work, then))
        if not self.is_held:
            self.run()

    def run(self):
        while self.pending:
            work, then = self.pending.popleft()
            try:
                result = work()
            except SyncFailedError as error:
                self.failed_sync = str(error)
            except OSError:
                then(None)
            else:
                then(result)

    async def wait(self):
        self.run()


class Ask:
    """An append request: its outcome, and the response that its producer has received so far."""

    def __init__(self, outcome):
        self.outcome = outcome
        self.told: ErrorCode | None = None

    def tell(self, error):
        assert self.told is None, "told twice"
        self.told = error

    @property
    def offset(self):
        """The acknowledged base offset, or None if the request is pending or failed."""
        if self.told is not ErrorCode.NONE or isinstance(self.outcome, AppendRejected):
            return None
        return self.outcome.base_offset

    @property
    def error(self):
        """The error sent to the producer, or None if the request is pending or succeeded."""
        if self.told is ErrorCode.NONE:
            return self.outcome.error_code if isinstance(self.outcome, AppendRejected) else None
        return self.told


class DataDirectory:
    """The storage layer on one file system. `restart` simulates a crash: it flushes nothing and sends no responses.

    With `is_journaled`, group commits use a commit journal. An existing commit journal is replayed in either case.
    """

    def __init__(self, filesystem=None, *, config=None, root=ROOT, **settings):
        self.filesystem = MemoryFilesystem() if filesystem is None else filesystem
        self.clock = ManualClock()
        self.config = TopicConfig() if config is None else config
        self.settings = {
            "node_id": 1,
            "leader_epoch": 0,
            "flush_mode": FlushMode.COMMIT,
            "checkpoint_interval": 10,
            "checkpoint_min_interval_ms": 0,
        } | settings
        self.root = root
        self.metrics = Registry()
        self.engine = None
        self.filesystem.make_directories(root)
        self.restart()

    def restart(self, **settings):
        self.close()
        self.settings |= settings
        self.background = BackgroundByHand()
        self.dirty = {}
        self.opened = {}
        self.ended = deque()
        self.uncommitted_bytes = 0
        self.open_files = OpenFiles(self.filesystem, files_max=100)
        self.redone = replay_commit_journal(self.filesystem, self.root)
        self.engine = self._make_engine()
        self.store = PartitionStore(
            self.filesystem,
            self.root,
            open_files=self.open_files,
            clock=self.clock,
            settings=NodeSettings(**self.settings),
            background=self.background,
            mark_dirty=self._mark_dirty,
            metrics=self.metrics,
            journal=self.redone,
        )
        self.store.prepare()

    def _make_engine(self):
        if not self.settings.get("is_journaled"):
            return FilesEngine(self.filesystem, self.open_files)
        self.filesystem.make_directories(f"{self.root}/{JOURNAL_DIRECTORY}")
        number, sequence = self.redone.next_number, self.redone.next_sequence
        return CommitJournalEngine(
            self.filesystem,
            self.open_files,
            CommitJournal(self.filesystem, self.root, number=number, sequence=sequence),
        )

    def close(self):
        if self.engine is not None:
            self.engine.close()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.close()

    def _mark_dirty(self, partition, size_bytes):
        self.dirty[partition] = None
        self.uncommitted_bytes += size_bytes

    # --- partitions -------------------------------------------------------------------------------------------

    def create(self, key=ORDERS, topic_id=TOPIC_ID):
        self.store.create(key, topic_id, config=self.config, created_ms=self.clock.now_ms())
        self.store.sync_root()

    def open(self, key=ORDERS, topic_id=TOPIC_ID):
        self.opened[key] = self.store.open(key, topic_id, self.config)
        return self.opened[key]

    def make(self, key=ORDERS, topic_id=TOPIC_ID):
        self.create(key, topic_id)
        return self.open(key, topic_id)

    def remove(self, key=ORDERS, topic_id=TOPIC_ID):
        """Delete a partition and all its files."""
        self.opened.pop(key, None)
        deleted = self.store.remove(key, topic_id)
        if deleted is not None:
            self.store.remove_deleted(deleted)

    def append(self, partition, batch, **options):
        outcome = partition.append(decode_header(batch), memoryview(batch), now_ms=self.clock.now_ms(), **options)
        ask = Ask(outcome)
        partition.when_committed(ask.tell)
        return ask

    def append_marker(
        self, partition, producer_id, *, epoch=0, is_commit=True, coordinator_epoch=0, transaction_version=1
    ):
        """Append a transaction marker."""
        outcome = partition.append_marker(
            TransactionMarker(is_commit=is_commit, coordinator_epoch=coordinator_epoch),
            producer_id=producer_id,
            producer_epoch=epoch,
            transaction_version=transaction_version,
            now_ms=self.clock.now_ms(),
        )
        ask = Ask(outcome)
        partition.when_committed(ask.tell)
        return ask

    def append_conditional(self, partition, batch, *, payload_crc="00000000", **conditions):
        """Make a conditional append, which gets its response when its version is published."""
        outcome = partition.append_conditional(
            decode_header(batch),
            memoryview(batch),
            AppendConditions(payload_crc=payload_crc, **conditions),
            now_ms=self.clock.now_ms(),
        )
        ask = Ask(outcome)
        partition.when_published(ask.tell)
        return ask

    def commit_conditionally(self, partition, batch, **conditions):
        """Make a conditional append in its own group commit, and return the outcome."""
        ask = self.append_conditional(partition, batch, **conditions)
        self.run_round()
        assert ask.told is ErrorCode.NONE
        return ask.outcome

    def move_log_start(self, partition, offset):
        """Execute and commit a DeleteRecords request."""
        code = partition.move_log_start(offset)
        told = []
        partition.when_published(told.append)
        self.run_round()
        assert told == [ErrorCode.NONE]
        return code

    # --- group commits ----------------------------------------------------------------------------------------

    def take_round(self):
        """Return the writes of the next group commit: all pending writes, or none."""
        if any(partition.waits_for_publication for partition in self.dirty):
            return []
        dirty, self.dirty = self.dirty, {}
        taken = [(partition, partition.take_write(now_ms=self.clock.now_ms())) for partition in dirty]
        return [(partition, write) for partition, write in taken if write is not None]

    def complete_round(self, round_, outcomes):
        for (partition, write), outcome in zip(round_, outcomes, strict=True):
            self.uncommitted_bytes -= write.size_bytes
            if isinstance(outcome, SyncFailed):
                return outcomes
            partition.complete_write(outcome, now_ms=self.clock.now_ms())
        return outcomes

    def run_round(self):
        """Run one group commit and return its outcomes."""
        round_ = self.take_round()
        return self.complete_round(round_, self.engine.commit([write for _, write in round_]))

    def publish(self, partition):
        """Publish committed data that has no version yet. Return the outcome, or None if there was nothing to do."""
        write = partition.take_publication(now_ms=self.clock.now_ms())
        if write is None:
            return None
        (outcome,) = self.engine.commit([write])
        partition.complete_publication(outcome, now_ms=self.clock.now_ms())
        return outcome

    def settle(self):
        """Retire the commit journal as maintenance does: publish and sync all its data, then delete its files.

        The files stay while committed data cannot be published, because its version includes uncommitted appends.
        """
        if not self.redone.tails:
            remove_replayed_files(self.filesystem, self.root, self.redone)
        if not isinstance(self.engine, CommitJournalEngine):
            return
        part = self.engine.end_file()
        if part is not None:
            self.ended.append(part)
        for partition in self.opened.values():
            self.publish(partition)
        is_published = all(each.table.next_offset >= each.committed.end_offset for each in self.opened.values())
        while is_published and self.ended and not self.redone.files:
            self.engine.settle(self.ended[0])
            self.ended.popleft()

    def close_cleanly(self):
        """Shut down as a broker does on a clean stop."""
        self.run_round()
        self.settle()
        self.settle()  # for the versions that the first call published
        self.close()

    def commit(self, partition, *batches):
        """Commit each batch in its own group commit and version. Return the offset of the last batch."""
        ask = None
        for batch in batches:
            ask = self.append(partition, batch)
            self.run_round()
        return None if ask is None else ask.offset


# --- batches ---------------------------------------------------------------------------------------------------


def batch_of(*values, timestamp_ms=FIRST_MS, **fields):
    """Build a batch with one record for each value."""
    return build_batch([NewRecord(value, timestamp_ms=timestamp_ms) for value in values], **fields)


def batches_of(count, *, size=20):
    """Build `count` batches with one numbered record each."""
    return [batch_of(b"%0*d" % (size, number)) for number in range(count)]


def sequenced(producer_id, sequence, *values, epoch=0, **fields):
    """Build a batch from an idempotent producer."""
    return batch_of(*values, producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence, **fields)


# --- inspection ------------------------------------------------------------------------------------------------


def values_of(partition, offset=0, *, bytes_max=1 << 20):
    """Return all committed values from an offset on, using repeated reads as a consumer does."""
    found = []
    while offset < partition.high_watermark:
        content = partition.committed.read(
            offset, end_offset=partition.high_watermark, bytes_max=bytes_max, at_least_one_batch=True
        )
        assert content, f"nothing at offset {offset}"
        records = [
            record
            for position, header in iter_headers(content)
            for record in decode_records(content, position, header=header)
        ]
        assert any(record.offset == offset for record in records), f"offset {offset} is not in what was read for it"
        found += [record.value for record in records if record.offset >= offset]
        offset = records[-1].offset + 1
    return found


def state_of(partition):
    """Return all state that recovery must restore."""
    return (
        partition.table.freeze(),
        partition.committed.producers.snapshot(),
        [
            (segment.name, segment.base_offset, segment.next_offset, segment.size, segment.max_timestamp)
            for segment in partition.segments
        ],
        partition.high_watermark,
        partition.last_stable_offset,
        partition.committed.aborted_transactions(partition.log_start_offset, partition.high_watermark),
    )


def copy_of(filesystem):
    """Return a second file system with the same content."""
    copy = MemoryFilesystem()
    for directory in filesystem._directories:
        copy.make_directories(directory)
    for path, file in filesystem._files.items():
        copy.open(path, create=True).write_at((file.read_at(file.size(), 0),), 0)
    return copy


def remove_checkpoints(filesystem, delta_log=DELTA_LOG):
    for name in filesystem.list_names(delta_log):
        if name.endswith(".checkpoint.json"):
            filesystem.remove(f"{delta_log}/{name}")


def replace_file(filesystem, path, content):
    file = filesystem.open(path, create=True)
    file.truncate(0)
    file.write_at((content,), 0)
