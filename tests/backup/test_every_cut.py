"""Every cut of a run with kills, compaction, retention, topic changes and failovers restores a correct history.

A cut is checked against the history as it was when the cut was taken. Whatever had been acknowledged by then must be in
it, and the requests that overlap the cut have unknown outcomes.
"""

import time
from bisect import bisect_left, bisect_right
from contextlib import closing
from pathlib import Path
from tempfile import mkdtemp

import pytest
from msgspec.structs import replace

from exactlog.backup import list_cuts, restore_backup, verify_backup
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.describe_log_dirs import NEW_TICKET, DescribeLogDirsRequest
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker, Cluster, check
from exactlog.testing import workload as workloads
from exactlog.testing.history import Recorder, join
from exactlog.testing.history_format import Begin, Note, Outcome, Place, decode_event
from exactlog.testing.workload_wire import WireSystem
from exactlog.testing.workloads.roles import Auditor
from tests.backup.support import ONLY_ON_REQUEST, assert_no_damage, back_up_now, delete_topic, records, values
from tests.support.raw_admin import create_partitions, growth
from tests.support.raw_client import RawClient, batch_of
from tests.support.raw_transactions import TransactionalProducer
from tests.support.waiting import wait_until

KEYS = 5
CALLS_PER_CHURN = 12
CALLS_PER_CUT = 25
CLOCK_SLACK_MS = 20
SETTINGS = {
    "backup.interval.ms": ONLY_ON_REQUEST,
    "retention.ms": -1,
    "segment.bytes": 1024,
    "file.delete.delay.ms": 0,
    "retention.check.interval.ms": 200,
    "log.cleaner.backoff.ms": 200,
    "delta.checkpoint.interval": 2,
    "delta.checkpoint.min.interval.ms": 0,
}


class ChurningSystem(WireSystem):
    """Does between the workload's calls what the history checker cannot judge, and notes when each line was written.

    Step n writes n to the topics `compacted` and `expiring` in one transaction, and replaces or grows `changing`.
    """

    def __init__(self, port, *, crash, history, transaction_version):
        super().__init__(lambda: ("127.0.0.1", port()), crash=crash, transaction_version=transaction_version)
        self.times_ms, self.sizes = [0], [0]
        self._port, self._history = port, history
        self._steps = 0
        self._requesters = []
        with RawClient(port()) as raw:
            self._compacted = raw.create_topic("compacted", cleanup_policy="compact", min_cleanable_dirty_ratio=0.01)
            self._expiring = raw.create_topic("expiring", retention_bytes=2_000)
            raw.create_topic("changing")

    def connect(self):
        session = super().connect()
        finish = session.finish

        def finish_and_churn():
            self.note_time()
            if len(self.sizes) % CALLS_PER_CHURN == 0:
                self._churn()
            if len(self.sizes) % CALLS_PER_CUT == 0:
                self._request_cut()
            return finish()

        session.finish = finish_and_churn
        return session

    def close(self):
        super().close()
        for raw in self._requesters:
            raw.close()

    def _request_cut(self):
        """Request a cut while the workers' requests are in flight, and do not wait for it."""
        self._requesters.append(RawClient(self._port()))
        self._requesters[-1].send(DescribeLogDirsRequest(backup_ticket=NEW_TICKET), 4)

    def note_time(self):
        self.times_ms.append(time.time() * 1000)
        self.sizes.append(self._history.stat().st_size)

    def _churn(self):
        step = self._steps = self._steps + 1
        with RawClient(self._port()) as raw:
            raw.ask(FindCoordinatorRequest(key_type=1, coordinator_keys=("churn",)), 4)
            producer = TransactionalProducer(raw, "churn")
            while producer.init() is not ErrorCode.NONE:
                time.sleep(0.01)
            for topic in (self._compacted, self._expiring):
                record = NewRecord(b"%-300d" % step, b"%d" % (step % KEYS), timestamp_ms=int(time.time() * 1000))
                identity = {"producer_id": producer.producer_id, "producer_epoch": producer.epoch}
                batch = build_batch([record], base_sequence=0, is_transactional=True, **identity)
                data = TopicProduceData(name=topic.name, partition_data=(PartitionProduceData(records=batch),))
                request = ProduceRequest(transactional_id="churn", acks=-1, timeout_ms=10_000, topic_data=(data,))
                assert raw.ask(request, 12).responses[0].partition_responses[0].error_code == 0
            assert producer.end() is ErrorCode.NONE
            if step % 3 == 0:
                delete_topic(raw, "changing")
                topic = raw.create_topic("changing")
                raw.produce(topic, batch_of(topic.topic_id.bytes))
            elif step % 3 == 1:
                create_partitions(raw, growth("changing", 2))


def run_and_check_cuts(tmp_path, workload, port, *, crash, transaction_version=2, cuts_max=None):
    history, url = tmp_path / "history.jsonl", tmp_path / "backup"
    system = ChurningSystem(port, crash=crash, history=history, transaction_version=transaction_version)
    with closing(system):
        first = back_up_now(f"127.0.0.1:{port()}")
        workloads.run(workload, system, history)
    system.note_time()
    # A short workload can end before compaction and retention have run.
    last = wait_until(lambda: cleaned_cut(tmp_path, port), describe=lambda: "nothing was compacted, or nothing expired")
    cuts = [cut for cut in list_cuts(url) if first < cut.cut <= last]
    assert len(cuts) >= 3, "too few cuts overlap the workload"
    stride = 1 if cuts_max is None else -(-len(cuts) // cuts_max)
    for cut in cuts[::-stride]:
        restored = tmp_path / f"restored-{cut.cut}"
        restore_backup(url, restored, cut=cut.cut)
        assert_no_damage(restored)
        check_churn(restored)
        time_ms = parse_timestamp(cut.time)
        before = system.sizes[bisect_left(system.times_ms, time_ms - CLOCK_SLACK_MS) - 1]
        after = system.sizes[min(bisect_right(system.times_ms, time_ms + 1), len(system.sizes) - 1)]
        lines = history.read_bytes()
        events = events_of(lines[:before]) + [
            event for event in events_of(lines[before:after]) if not isinstance(event, Outcome)
        ]
        report = check.events(join(enumerate([*events, *audit(restored, workload)], start=1)))
        assert report.is_clean, f"cut {cut.cut}: {report}"
    assert verify_backup(url).cuts_checked >= last


def cleaned_cut(tmp_path, port):
    """Take a cut. Return its number if it has a compacted segment and lacks expired records, and otherwise None."""
    cut = back_up_now(f"127.0.0.1:{port()}")
    restored = Path(mkdtemp(dir=tmp_path), "restored")  # an unchanged broker returns the same cut again
    restore_backup(tmp_path / "backup", restored, cut=cut)
    is_compacted = any(restored.glob("topic=compacted-part=0/*.g*.log"))
    return cut if is_compacted and records(restored, "expiring")[0].offset > 0 else None


def events_of(lines):
    return [decode_event(line, number=0) for line in lines.splitlines() if not line.startswith(b'{"type":"history"')]


def audit(data_dir, workload):
    """Serve a restored directory, and return the events of reading all of it. No producer ends its transaction."""
    path = data_dir.with_suffix(".jsonl")
    places = {
        topic: [
            Place(topic, index)
            for index in range(workload.partition_count)
            if (data_dir / f"topic={topic}-part={index}").exists()
        ]
        for topic in (workload.topic, f"{workload.topic}-copy")
    }
    internal = workloads.INTERNAL if (data_dir / "topic=__consumer_offsets-part=0").exists() else ()
    with Broker(data_dir, config={"retention.ms": -1}) as broker, Recorder(path) as recorder:
        everything = [place for found in places.values() for place in found]
        auditor = Auditor("restored", recorder, seed=0, topic_partitions=everything, groups=[workloads.GROUP])
        with closing(WireSystem(lambda: ("127.0.0.1", broker.port), crash=broker.kill)) as system:
            workloads._run_alone(system, auditor.read_all(places[workload.topic], internal))
    events = events_of(path.read_bytes())
    return [event if isinstance(event, Begin | Note) else replace(event, op=event.op + 10**9) for event in events]


def check_churn(data_dir):
    """Check that `compacted` and `expiring` end with the same transaction, and that `changing` has its own record."""
    expiring = [int(value) for value in values(data_dir, "expiring")]
    last = expiring[-1] if expiring else 0
    assert expiring == list(range(last - len(expiring) + 1, last + 1))
    latest = {int(record.key): int(record.value) for record in records(data_dir, "compacted")}
    assert latest == {step % KEYS: step for step in range(1, last + 1)}
    if (data_dir / "topic=changing-part=0").exists():
        topic_id = str(open_table(data_dir / "topic=changing-part=0").metadata.topic_id)
        assert all(value.hex()[-12:] in topic_id for value in values(data_dir, "changing"))


def check_single_node(tmp_path, workload, settings, **options):
    config = {**SETTINGS, "backup.url": str(tmp_path / "backup"), **settings}
    with Broker(tmp_path / "data", config=config) as broker:

        def crash():
            broker.kill()
            broker.restart()

        run_and_check_cuts(tmp_path, workload, lambda: broker.port, crash=crash, **options)


@pytest.mark.slow
@pytest.mark.quick
def test_cuts_of_a_short_run_with_kills_restore_clean_histories(tmp_path):
    workload = workloads.Workload(seed=1, rounds=3, partition_count=2, transactional_writers=2, readers=0, crashes=1)
    check_single_node(tmp_path, workload, {}, cuts_max=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "transaction_version"),
    [({"commit.engine": "journal"}, 2), ({"commit.engine": "files"}, 1), ({"flush.mode": "none"}, 2)],
    ids=["journal", "files", "unsynced"],
)
def test_every_cut_of_a_run_with_kills_restores_a_clean_history(tmp_path, settings, transaction_version):
    workload = workloads.Workload(seed=2, rounds=5, readers=1, crashes=3)
    check_single_node(tmp_path, workload, settings, transaction_version=transaction_version)


@pytest.mark.slow
def test_every_cut_of_a_run_with_failovers_restores_a_clean_history(tmp_path):
    with Cluster(size=3, config={**SETTINGS, "backup.url": str(tmp_path / "backup")}) as cluster:
        leaders = [cluster.leader]

        def fail_over():
            cluster.kill(leaders[-1])
            leaders.append(cluster.leader)
            cluster.restart(leaders[-2])
            cluster.wait_in_sync()

        def port():
            return int(cluster.address(cluster.leader).rpartition(":")[2])

        run_and_check_cuts(tmp_path, workloads.Workload(seed=3, rounds=4, readers=1, crashes=2), port, crash=fail_over)
        assert len(leaders) > 1
        follower = next(node_id for node_id in cluster.in_sync if node_id != cluster.leader)
        assert back_up_now(cluster.address(follower)) >= list_cuts(tmp_path / "backup")[-1].cut - 1
