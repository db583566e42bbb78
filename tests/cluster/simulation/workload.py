"""What a leader does in the simulation: the real storage layer, driven without the broker's event loop."""

from dataclasses import dataclass, field
from uuid import UUID

from exactlog.cluster.disk.partitions import committed_tails
from exactlog.cluster.errors import DeposedError
from exactlog.cluster.serving.engine import ClusterEngine
from exactlog.cluster.serving.replicated_filesystem import ReplicatedFilesystem
from exactlog.core.cluster.replication_log_format import Put
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.log_path import print_partition_directory_name
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.metrics import Registry
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header
from exactlog.storage.deltalog.table_owner import find_owner
from exactlog.storage.engines.commit_journal_replay import ReplayedCommitJournal
from exactlog.storage.engines.port import SyncFailed
from exactlog.storage.fs.inline_background import InlineBackground
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.guarded_clock import deletion_time_ms
from exactlog.storage.partition_store import NodeSettings, PartitionStore
from exactlog.storage.settings import FlushMode
from tests.cluster.simulation.event_loop import leader_clock
from tests.cluster.simulation.scheduler import WALL_CLOCK_START_S

ROOT = "/data"
PARTITIONS = [TopicPartition(name, 0) for name in "abc"]
CONFIG = TopicConfig(segment_bytes=400, file_delete_delay_ms=0)


def directory_of(partition):
    return f"{ROOT}/{print_partition_directory_name(partition.topic, partition.partition)}"


@dataclass
class Promised:
    """What clients have been told about one topic."""

    values: dict = field(default_factory=dict)
    end_offset: int = 0
    start_offset_max: int = 0


class Workload:
    """One leader's broker. All leaders share `promised`, the topics that must exist by id, and the `deleted` ids."""

    def __init__(self, scheduler, leader, promised, deleted, *, events, may_delete):
        self._events, self._deleted, self._may_delete = events, deleted, may_delete
        self._scheduler, self._chance, self._leader, self._promised = scheduler, scheduler.chance, leader, promised
        self._filesystem = ReplicatedFilesystem(leader.replica.files, leader.commit)
        self._engine = ClusterEngine(self._filesystem)
        self._logs = {}
        self._clock = leader_clock(leader)

    def now_ms(self):
        return self._clock.now_ms()

    def run(self, is_wanted):
        """Serve while `is_wanted()`, then finish all work. Return whether this member was the leader to the end."""
        steps = [self._append] * 8 + [self._publish] * 3 + [self._delete_records] * 2 + [self._create_or_delete]
        try:
            self._open()
            while is_wanted() and self._leader.wait_for_lease():
                self._read()
                self._chance.choice(steps)()
                self._scheduler.sleep(self._chance.expovariate(8))
            self._publish()
            self._filesystem.sync_all()
        except OSError, DamageError:
            if self._leader.replica.files.has_failed_read:  # as a broker with an offline partition does later
                self._leader.resign()
            if not self._leader.is_closed:
                raise
        return not self._leader.is_closed

    def _open(self):
        self._filesystem.commit([Put("epoch", b"%d" % self._leader.stored.cluster.epoch)])  # as a broker's catalog does
        replayed = ReplayedCommitJournal()
        replayed.tails = committed_tails(self._filesystem, ROOT)
        self._store = PartitionStore(
            self._filesystem,
            ROOT,
            open_files=OpenFiles(self._filesystem, files_max=8, runtime=self._leader.replica.runtime),
            clock=self,
            settings=NodeSettings(
                node_id=1,
                leader_epoch=self._leader.stored.cluster.epoch,
                flush_mode=FlushMode.COMMIT,
                checkpoint_interval=3,
                checkpoint_min_interval_ms=0,
                versions_keep=2,
                is_journaled=True,
            ),
            background=InlineBackground(on_sync_failed=_depose),
            mark_dirty=lambda *_: None,
            metrics=Registry(),
            journal=replayed,
        )
        for directory in self._store.prepare():
            self._store.remove_deleted(directory)
        for partition in PARTITIONS:
            if self._filesystem.exists(directory_of(partition)):
                topic_id = find_owner(self._filesystem, directory_of(partition))
                self._logs[partition] = topic_id, self._store.open(partition, topic_id, CONFIG)
            else:
                self._create(partition)

    def _read(self):
        """Check that a leader with a lease shows everything that any leader has shown before."""
        if len(self._leader.stored.cluster.in_sync) > 1:
            early_s = deletion_time_ms(self._clock) / 1000 - WALL_CLOCK_START_S - self._scheduler.now
            assert early_s <= 60, "the leader would delete records early"
        logs = dict(self._logs.values())
        for topic_id, promised in self._promised.items():
            assert topic_id in logs, "an acknowledged topic is missing"
            assert logs[topic_id].high_watermark >= promised.end_offset, "a read went back"
            promised.end_offset = logs[topic_id].high_watermark

    def _append(self):
        appended = []
        for topic_id, log in self._chance.sample(list(self._logs.values()), min(2, len(self._logs))):
            value = self._chance.randbytes(self._chance.randint(1, 150))
            batch = build_batch([NewRecord(value, timestamp_ms=self.now_ms())])
            appended.append((topic_id, log.high_watermark, value))
            log.append(decode_header(batch), memoryview(batch), now_ms=self.now_ms())
        self._commit("take_write", "complete_write")
        for topic_id, offset, value in appended:
            if (promised := self._promised.get(topic_id)) is not None:
                assert promised.values.setdefault(offset, value) == value, "an offset was acknowledged twice"
                self._events["acknowledged"] += 1
                promised.end_offset = max(promised.end_offset, offset + 1)

    def _publish(self):
        self._commit("take_publication", "complete_publication")

    def _delete_records(self):
        for topic_id, log in self._logs.values():
            self._publish()
            offset = max(log.log_start_offset, log.high_watermark - self._chance.randint(3, 12))
            if (promised := self._promised.get(topic_id)) is not None:
                promised.start_offset_max = max(promised.start_offset_max, offset)
            log.sweep_removed(now_ms=self.now_ms())
            log.move_log_start(offset)
            self._commit("take_write", "complete_write")

    def _create_or_delete(self):
        partition = self._chance.choice(PARTITIONS[1:])
        if partition not in self._logs:
            self._create(partition)
        elif self._may_delete():
            topic_id, _ = self._logs.pop(partition)
            self._promised.pop(topic_id, None)
            self._deleted.add(topic_id)
            self._store.remove_deleted(self._store.remove(partition, topic_id))

    def _create(self, partition):
        topic_id = UUID(int=self._chance.getrandbits(128))
        self._store.create(partition, topic_id, config=CONFIG, created_ms=self.now_ms())
        self._store.sync_root()
        self._logs[partition] = topic_id, self._store.open(partition, topic_id, CONFIG)
        if topic_id not in self._deleted:  # A slow leader may respond after its successor has deleted the topic.
            self._promised[topic_id] = Promised()

    def _commit(self, take, complete):
        """Commit the pending work of all partitions as one entry."""
        taken = [(log, getattr(log, take)(now_ms=self.now_ms())) for _, log in self._logs.values()]
        taken = [(log, write) for log, write in taken if write is not None]
        for (log, _), outcome in zip(taken, self._engine.commit([write for _, write in taken]), strict=True):
            if isinstance(outcome, SyncFailed):
                assert self._leader.is_closed, outcome.reason
                _depose(outcome.reason)
            getattr(log, complete)(outcome, now_ms=self.now_ms())


def _depose(reason):
    raise DeposedError(reason)
