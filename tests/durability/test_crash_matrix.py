"""A script that uses every partition operation, crashed at every filesystem operation.

The crash comes before a write, sync, link, rename, truncation, removal or creation. It leaves everything (a kill), only
the synced data (the worst power cut), or anything in between. Afterwards the table equals a full replay, acknowledged
records exist once, unacknowledged writes are whole or absent, and a client that resumes reaches the same final state.

Other tests crash a second time while the client resumes. If the first crash is a kill and the second a power cut, data
that neither process synced is lost.

The tests run with both commit engines. The commit journal is replayed at each startup and rotated during the script.
"""

from random import Random
from uuid import UUID

import pytest
from msgspec.structs import replace

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.append_conditions import Committed
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import TopicPartition
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.engines import commit_journal_engine as journal_engine
from exactlog.storage.maintenance.vacuum import vacuum
from exactlog.storage.settings import FLUSH_MODE_KEY, FlushMode
from exactlog.testing.fs.failing_filesystem import FailingFilesystem
from exactlog.testing.fs.operation_log import STEPS
from exactlog.testing.fs.ordered_failures import Crashed
from tests.support.partitions import (
    DELTA_LOG,
    DIRECTORY,
    DataDirectory,
    batch_of,
    copy_of,
    remove_checkpoints,
    sequenced,
    state_of,
    values_of,
)

pytestmark = pytest.mark.same_on_either

CONFIG = TopicConfig(segment_bytes=420, index_interval_bytes=150, file_delete_delay_ms=0)
SETTINGS = {"checkpoint_interval": 3, "versions_keep": 2, "pack_versions": 3}
PRODUCERS = 3
OTHER = TopicPartition("another", 0)
OTHER_DIRECTORY = "/data/topic=another-part=0"
FILES, JOURNAL = {"is_journaled": False}, {"is_journaled": True}
on_each_engine = pytest.mark.parametrize("engine", [FILES, JOURNAL], ids=["files", "journal"])

APPEND, CONDITIONS, EXPECT, REMOVE, SWEEP, OTHER_TOPIC, RESTART, VACUUM, CONFIGURE, SETTLE = (
    "append",
    "terms",
    "expect",
    "remove",
    "sweep",
    "other topic",
    "restart",
    "vacuum",
    "configure",
    "settle",
)
SCRIPT = (
    (APPEND, 1),
    (APPEND, 3),
    (CONDITIONS, 1),
    (EXPECT, 1),
    (OTHER_TOPIC, 0),
    (SETTLE, 0),
    (APPEND, 4),
    (CONFIGURE, 390),
    (RESTART, 0),
    (APPEND, 2),
    (SETTLE, 0),
    (REMOVE, 5),
    (SWEEP, 4),
    (CONDITIONS, 1),
    (APPEND, 1),
    (REMOVE, -1),
    (APPEND, 2),
    (SWEEP, 4),
    (VACUUM, 4),
    (EXPECT, 1),
    (SETTLE, 0),
)
SHORT_SCRIPT = (
    (APPEND, 1),
    (EXPECT, 2),
    (APPEND, 3),
    (REMOVE, -1),
    (CONFIGURE, 390),
    (OTHER_TOPIC, 0),
    (SETTLE, 0),
    (SWEEP, 4),
    (CONDITIONS, 1),
    (EXPECT, 1),
    (VACUUM, 1),
    (EXPECT, 1),
)


@pytest.fixture(autouse=True)
def some_runs_are_long(monkeypatch):
    """Lower the threshold, so that the commit journal holds writes of one or two batches and refers to longer ones."""
    monkeypatch.setattr(journal_engine, "DIRECT_BYTES_MIN", 200)


def sequences_of(script):
    """Map the offset of each record from an idempotent producer to its producer id and sequence."""
    offset, found, next_sequence = 0, {}, [0] * PRODUCERS
    for step, argument in script:
        for _ in range(argument if step in (APPEND, CONDITIONS, EXPECT) else 0):
            if step == APPEND:
                producer = offset % PRODUCERS
                found[offset] = producer, next_sequence[producer]
                next_sequence[producer] += 1
            offset += 1
    return found


class Client:
    """The state that a client keeps across crashes: its position in the script and its acknowledgements."""

    def __init__(self, script):
        self.script = script
        self.sequences = sequences_of(script)
        self.place = 0  # index into the script
        self.config = CONFIG  # the configuration in the catalog
        self.is_created = False
        self.acknowledged = 0  # number of records, from offset 0
        self.log_start = 0
        self.versions = {}  # by the txn_id of a conditional append
        self.under_way = 0  # number of records in flight
        self.start_under_way = None
        self.others = 0  # number of `OTHER` topics created so far

    def copy(self):
        other = Client(self.script)
        other.__dict__.update(self.__dict__, versions=dict(self.versions))
        return other

    @property
    def is_done(self):
        return self.place == len(self.script)


class Killed(BaseException):
    """Simulates a kill: the process ends, but the operating system keeps its unsynced writes."""


class Life:
    """One process, which runs the script from the client's position until the end or a crash."""

    def __init__(self, client, content=None, **mode):
        self.client = client
        is_running = isinstance(content, FailingFilesystem)
        self.filesystem = content if is_running else FailingFilesystem(content, sector_bytes=64)
        self.disk = None
        self.mode = mode

    def kill_at(self, step):
        """Kill the process at a filesystem operation. The machine keeps running."""
        left = iter(range(step))

        def before(operation):
            if operation.name in STEPS and next(left, None) is None:
                raise Killed

        self.filesystem.before = before

    def run(self, *, crash_at=None, kill_at=None):
        """Run the script and return whether it reached the end."""
        if crash_at is not None:
            self.filesystem.crash_at(crash_at)
        if kill_at is not None:
            self.kill_at(kill_at)
        try:
            self.start()
            while not self.client.is_done:
                step, argument = self.client.script[self.client.place]
                getattr(self, "do_" + step.replace(" ", "_"))(argument)
                self.client.place += 1
        except Crashed, Killed:
            return False
        finally:
            self.filesystem.before = lambda operation: None
            if self.disk is not None:
                self.disk.close()
        return True

    def start(self):
        self.disk = DataDirectory(self.filesystem, config=self.client.config, **self.mode, **SETTINGS)
        for deleted in self.disk.store.prepare():
            self.disk.store.remove_deleted(deleted)
        if not self.client.is_created:
            self.disk.remove()  # as startup does for a topic whose creation may be incomplete
            self.disk.create()
            self.client.is_created = True
        self.partition = self.disk.open()

    # --- the steps: each can be retried if its outcome is unknown ---------------------------------------------------

    def do_append(self, count):
        self.disk.publish(self.partition)
        client = self.client
        client.under_way = count
        first = client.acknowledged
        numbers = range(first, first + count)
        asks = [
            self.disk.append(self.partition, sequenced(*client.sequences[number], b"%06d" % number))
            for number in numbers
        ]
        self.disk.run_round()
        assert [ask.offset for ask in asks] == list(numbers)
        client.acknowledged, client.under_way = first + count, 0

    def do_terms(self, count, **conditions):
        client = self.client
        client.under_way = count
        first = client.acknowledged
        values = [b"%06d" % number for number in range(first, first + count)]
        outcome = self.disk.commit_conditionally(self.partition, batch_of(*values), txn_id=f"id-{first}", **conditions)
        assert isinstance(outcome, Committed)
        assert (outcome.offset_start, outcome.offset_end) == (first, first + count - 1)
        assert client.versions.setdefault(f"id-{first}", outcome.version) == outcome.version
        client.acknowledged, client.under_way = first + count, 0

    def do_expect(self, count):
        self.disk.publish(self.partition)
        self.do_terms(count, expected_version=self.partition.table.version)

    def do_remove(self, offset):
        client = self.client
        client.start_under_way = client.acknowledged if offset == -1 else offset
        assert self.disk.move_log_start(self.partition, client.start_under_way) is ErrorCode.NONE
        client.log_start, client.start_under_way = client.start_under_way, None

    def do_configure(self, segment_bytes):
        config = replace(CONFIG, overrides={"segment.bytes": str(segment_bytes)}, segment_bytes=segment_bytes)
        self.disk.config = self.client.config = config  # the catalog is updated first
        self.disk.store.apply(self.partition, config)
        self.disk.run_round()
        self.disk.publish(self.partition)
        assert settings_of(self.partition) == config.overrides

    def do_sweep(self, times):
        for _ in range(times):
            self.partition.sweep_removed(now_ms=self.disk.clock.time_ms)
            self.disk.run_round()
            self.disk.publish(self.partition)

    def do_other_topic(self, _):
        """Create and delete two topics in turn that have the same name and the same offsets."""
        for _ in range(2):
            self.disk.remove(OTHER, UUID(int=self.client.others))
            self.client.others += 1
            partition = self.disk.make(OTHER, UUID(int=self.client.others))
            self.disk.commit(partition, sequenced(1, 0, b"of topic %d" % self.client.others))
        self.disk.remove(OTHER, UUID(int=self.client.others))
        assert not self.filesystem.exists(OTHER_DIRECTORY)

    def do_settle(self, _):
        self.disk.settle()

    def do_vacuum(self, versions_keep):
        self.disk.close()
        vacuum(self.filesystem, DIRECTORY, versions_keep=versions_keep)
        self.start()

    def do_restart(self, _):
        self.disk.close()
        self.start()


def settings_of(partition):
    """Return the topic's configuration overrides as stored in the table."""
    return {name: value for name, value in partition.table.metadata.config.items() if name != FLUSH_MODE_KEY}


def check(content, client, **mode):
    """Check that the filesystem holds a valid partition that agrees with the client's acknowledgements."""
    config = client.config
    if not content.exists(DIRECTORY):
        assert not client.is_created
        return
    with DataDirectory(copy_of(content), config=config, **mode, **SETTINGS) as disk:
        partition = disk.open()
        assert settings_of(partition) == config.overrides
        state, start, end = state_of(partition), partition.log_start_offset, partition.high_watermark
        assert start in (client.log_start, client.start_under_way)
        assert end in (client.acknowledged, client.acknowledged + client.under_way), "a write group is whole or absent"
        assert values_of(partition, start) == [b"%06d" % number for number in range(start, end)]
        opened = copy_of(disk.filesystem)
    assert [record.value for record in TableReader(opened, DIRECTORY).read(start)] == [
        b"%06d" % number for number in range(start, end)
    ]
    newest_removed, replayed = copy_of(opened), copy_of(opened)
    checkpoints = sorted(name for name in opened.list_names(DELTA_LOG) if "checkpoint" in name)
    if checkpoints:
        newest_removed.remove(f"{DELTA_LOG}/{checkpoints[-1]}")
        with DataDirectory(newest_removed, config=config, **mode, **SETTINGS) as disk:
            assert state_of(disk.open()) == state
    remove_checkpoints(replayed)
    with DataDirectory(replayed, config=config, **mode, **SETTINGS) as disk:
        try:
            assert state_of(disk.open()) == state
        except DamageError:
            assert len(checkpoints) >= 2, (
                "files that a full replay needs may be deleted only once two checkpoints exist"
            )


def steps_of(script, client=None, content=None, **options):
    life = Life(client or Client(script), content, **options)
    assert life.run()
    return life.filesystem.steps


def leftovers(filesystem, seed):
    yield filesystem.after_kill()
    yield filesystem.after_power_cut()
    yield filesystem.after_power_cut(Random(seed))


def go_on(client, content, **mode):
    """Resume the client's script on the filesystem after a crash, and check the result."""
    life = Life(client.copy(), content, **mode)
    assert life.run()
    assert life.client.is_done
    check(life.filesystem.after_power_cut(), life.client, **mode)


@pytest.mark.sample(1)
@on_each_engine
@pytest.mark.parametrize("part", range(8))
def test_partition_recovers_from_a_crash_at_every_step(part, engine):
    for step in range(part, steps_of(SCRIPT, **engine), 8):
        life = Life(Client(SCRIPT), **engine)
        assert not life.run(crash_at=step)
        for content in leftovers(life.filesystem, step):
            check(content, life.client, **engine)
            go_on(life.client, content, **engine)


@pytest.mark.slow
@pytest.mark.sample(1)
@pytest.mark.parametrize("part", range(4))
def test_partition_recovers_with_the_other_engine_from_a_crash_at_every_step(part):
    for engine, other in ((FILES, JOURNAL), (JOURNAL, FILES)):
        for step in range(part, steps_of(SHORT_SCRIPT, **engine), 4):
            life = Life(Client(SHORT_SCRIPT), **engine)
            assert not life.run(crash_at=step)
            content = life.filesystem.after_power_cut(Random(step))
            check(content, life.client, **other)
            go_on(life.client, content, **other)


@pytest.mark.slow
@pytest.mark.parametrize("flush_mode", [FlushMode.INTERVAL, FlushMode.NONE])
def test_unsynced_partition_recovers_from_a_kill_at_every_step(flush_mode):
    for step in range(steps_of(SCRIPT, flush_mode=flush_mode)):
        life = Life(Client(SCRIPT), flush_mode=flush_mode)
        assert not life.run(crash_at=step)
        content = life.filesystem.after_kill()
        resumed = Life(life.client.copy(), content, flush_mode=flush_mode)
        assert resumed.run()
        assert values_of(resumed.partition, resumed.client.log_start) == [
            b"%06d" % number for number in range(resumed.client.log_start, resumed.client.acknowledged)
        ]


@pytest.mark.slow
@on_each_engine
@pytest.mark.parametrize("part", range(16))
def test_partition_recovers_from_a_second_crash_after_the_first(part, engine, request):
    """With `--long` this tries every pair of steps, and otherwise a sample."""
    chance = Random(part)
    is_long_run = request.config.getoption("--long")
    for first in range(part, steps_of(SHORT_SCRIPT, **engine), 16):
        life = Life(Client(SHORT_SCRIPT), **engine)
        assert not life.run(crash_at=first)
        content = life.filesystem.after_kill() if chance.random() < 0.3 else life.filesystem.after_power_cut(chance)
        second_steps = range(steps_of(SHORT_SCRIPT, life.client.copy(), content, **engine))
        for second in second_steps if is_long_run else chance.sample(second_steps, min(2, len(second_steps))):
            again = Life(life.client.copy(), content, **engine)
            assert not again.run(crash_at=second)
            left = again.filesystem.after_power_cut(chance)
            check(left, again.client, **engine)
            go_on(again.client, left, **engine)


@pytest.mark.slow
@on_each_engine
@pytest.mark.parametrize("part", range(16))
def test_partition_recovers_from_a_kill_followed_by_a_power_cut(part, engine, request):
    """With `--long` this tries every pair of steps, and otherwise a sample."""
    chance = Random(part)
    is_long_run = request.config.getoption("--long")
    for first in range(part, steps_of(SHORT_SCRIPT, **engine), 16):
        life = Life(Client(SHORT_SCRIPT), **engine)
        assert not life.run(kill_at=first)
        after_kill = Life(life.client.copy(), copy_of(life.filesystem.after_kill()), **engine)
        assert after_kill.run()
        second_steps = range(after_kill.filesystem.steps)
        for second in second_steps if is_long_run else chance.sample(second_steps, min(2, len(second_steps))):
            life = Life(Client(SHORT_SCRIPT), **engine)
            assert not life.run(kill_at=first)
            again = Life(life.client.copy(), life.filesystem, **engine)
            assert not again.run(crash_at=second)
            for left in (again.filesystem.after_power_cut(), again.filesystem.after_power_cut(chance)):
                check(left, again.client, **engine)
                go_on(again.client, left, **engine)


@on_each_engine
@pytest.mark.parametrize("script", [SCRIPT, SHORT_SCRIPT], ids=["script", "short script"])
def test_script_covers_every_kind_of_file_operation(script, engine):
    life = Life(Client(script), **engine)
    assert life.run()
    done = {(operation.name, kind_of(operation.path)) for operation in life.filesystem.operations}

    assert done >= {
        ("rename", "partition"),  # creation
        ("write_at", "segment"),
        ("sync_data", "segment"),
        ("link", "commit"),
        ("rename", "checkpoint"),
        ("link", "pack"),
        ("remove", "commit"),  # packing
        ("remove", "pack"),  # vacuum
        ("remove", "checkpoint"),
        ("remove", "segment"),  # record deletion
        ("rename", "deleted partition"),
        ("remove_directory", "deleted partition"),
        ("sync_directory", "partition"),
        ("sync_directory", "delta log"),
    }


def kind_of(path):
    """Classify a path as a segment, checkpoint, partition and so on."""
    name = path.rpartition("/")[2]
    parent = path.rpartition("/")[0]
    if parent.endswith("/.deleted"):
        return "deleted partition"
    for ending, kind in (
        (".checkpoint.json", "checkpoint"),
        (".compacted.json", "pack"),
        (".json", "commit"),
        (".log", "segment"),
        ("_delta_log", "delta log"),
    ):
        if name.endswith(ending):
            return kind
    return "partition" if name.startswith("topic=") else name
