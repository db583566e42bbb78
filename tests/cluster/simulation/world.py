"""Three members of the real protocol code under seeded faults. The same seed always gives the same run."""

import hashlib
import math
from collections import Counter
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from itertools import permutations
from random import Random

from msgspec.structs import replace

from exactlog.cluster.disk import replica, replication_log
from exactlog.cluster.disk.member_file import MemberFile, read_member_file, write_member_file
from exactlog.cluster.disk.names import is_directory
from exactlog.cluster.protocol import member
from exactlog.core.cluster.cluster_state_format import ClusterState, MemberEntry
from exactlog.core.cluster.timing import Timing
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.storage.deltalog.table_owner import find_owner
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.fs.atomic_write import remove_tree
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.verify.findings import Kind
from exactlog.storage.verify.partition import verify_table
from exactlog.testing import FailingFilesystem
from tests.cluster.simulation import damage
from tests.cluster.simulation.damage import instantly
from tests.cluster.simulation.event_loop import simulated_runtime
from tests.cluster.simulation.network import ETCD, Etcd, Listener, Network
from tests.cluster.simulation.scheduler import Process, Scheduler
from tests.cluster.simulation.transactions import Count, Transactions, first_catalog
from tests.cluster.simulation.workload import ROOT, Workload
from tests.cluster.support import contents

NODE_IDS = (1, 2, 3)
FAULTS = 10
HEALING_S_MAX = 120
CONFIG = BrokerConfig(cluster_hints_bytes=20_000)
LOG_FILE_BYTES = 2_000
BROKER_EVERY = 10
"""One seed in this many runs the whole broker. The others drive only the storage layer, which is much cheaper."""
CLOCK_ERRORS_S = (8 * 86_400, 8 * 86_400, 300, 30, -3_600)
"""In each seed, one member's clock is ahead by one of these."""
TIMING = Timing(takeover_s=1.5, lag_s=5.0, heartbeat_s=0.25, tick_s=0.125, scrub_pause_s=8.0)
"""At the real intervals, idle heartbeats and ticks would take most of a run."""


@contextmanager
def simulated(seed, *, has_broker=False, clock_errors_s=None):
    """Yield a world whose three members are starting."""
    with closing(Scheduler(Random(seed))) as scheduler:
        world = World(scheduler, has_broker=has_broker, clock_errors_s=clock_errors_s or {})
        for node_id in NODE_IDS:
            world.start(node_id)
        yield world


def simulate(seed):
    """Run one seed and check the result. Return a fingerprint of the run, and the count of each kind of event."""
    chance = Random(f"clocks {seed}")
    clock_errors_s = {chance.choice(NODE_IDS): chance.choice(CLOCK_ERRORS_S)}
    with simulated(seed, has_broker=seed % BROKER_EVERY == 0, clock_errors_s=clock_errors_s) as world:
        world.run_faults()
        files, scheduler = world.finish(), world.scheduler
        digest = hashlib.sha256(repr((scheduler.switches, scheduler.now, sorted(files.items()))).encode())
        return digest.hexdigest(), world.events


_NOTHING = nullcontext()


class Disk(FailingFilesystem):
    """A disk on which moving a directory is atomic in a power cut, as on every journaling file system."""

    def carried_out(self, name, *_, **__):
        """Call `before`, and skip the log of operations and the injected errors, which take a third of a run."""
        self.before(name)
        return _NOTHING

    def rename(self, source, target):
        super().rename(source, target)
        if is_directory(self, target):
            before, self.before = self.before, lambda _: None
            for path in (source, target):
                self.sync_directory(path.rpartition("/")[0])
            self.before = before


class WatchedReplica(replica.Replica):
    """Reports the entries that it applies, and the rare steps that it takes, to the world."""

    def __init__(self, world, *arguments, **options):
        self._world = world
        super().__init__(*arguments, **options)
        self.begin_repair = _watched(self.begin_repair, world.on_repair)
        self.install = _watched(self.install, lambda _: world.events.update(["install"]))
        self.drop_last = _watched(self.drop_last, lambda: world.events.update(["drop_last"]))

    def _open(self, *arguments, **options):
        super()._open(*arguments, **options)
        self.applier.apply = _watched(self.applier.apply, self._world.on_apply)
        self.log.append = _watched(self.log.append, self._on_append)

    def _on_append(self, entries):
        if self.state.leading is not None and entries[0].epoch < self.state.epoch:
            self._world.events["adopt"] += 1


def _watched(method, observe):
    def call(*arguments, **options):
        observe(*arguments)
        return method(*arguments, **options)

    return call


class World:
    """Any member can crash, be cut off or be slow. Only `victim` loses data or gets damaged."""

    def __init__(self, scheduler, *, has_broker, clock_errors_s):
        self.clock_errors_s = clock_errors_s
        self.scheduler, self.chance = scheduler, scheduler.chance
        self.runtime = simulated_runtime(scheduler)
        self.network = Network(scheduler)
        self.etcd = Etcd(self.network)
        self.disks, self.processes, self.slow_until = {}, {}, {}
        self.promised, self.deleted, self.applied, self.events = {}, set(), {}, Counter()
        self.members = {}
        self.count = Count() if has_broker else None
        self.victim, self.snapshot, self.replicas = self.chance.choice(NODE_IDS), None, {}
        self.is_loaded, self.deletes_topics, self.finished = True, True, []
        first = ClusterState(cluster_id="c", history="h", epoch=1, leader=None, in_sync=(), members=())
        self.etcd.memory.compare_and_set(0, first)
        for node_id in NODE_IDS:
            self.format_disk(node_id, has_data=node_id == 1)
        self.change_state(lambda cluster: replace(cluster, in_sync=(cluster.members[0].directory_id,)))

    def run_faults(self):
        faults = (self.kill, self.cut_power, self.cut_all_power, self.freeze, self.cut_link, self.isolate)
        faults += (self.cut_etcd, self.slow_etcd, self.slow_disk, self.hang_disk, self.lose_hints, self.hand_over)
        damages = (self.flip_bit, self.truncate_file, self.remove_file, self.roll_back_partition, self.roll_back)
        damages += (self.corrupt_own_file, self.trust_damaged_files, self.lose_disk)
        for _ in range(FAULTS):
            self.scheduler.run_for(self.chance.expovariate(1 / 1.5))
            if self.snapshot is None or self.chance.random() < 0.2:
                self.take_snapshot()
            is_leader_hit = self.chance.random() < 0.5 and self.leader
            fault = self.chance.choice(faults + damages)
            self.events[fault.__name__] += 1
            fault() if fault in damages else fault(is_leader_hit or self.chance.choice(NODE_IDS))
        self.scheduler.run_for(self.duration() + 1)

    def finish(self):
        """End the load, wait for the cluster to heal, and check it. Return the files."""
        self.is_loaded = False
        self.heal()
        return self.check()

    def run_until(self, condition, *, seconds_max=HEALING_S_MAX, step_s=0.25):
        deadline = self.scheduler.now + seconds_max
        while not condition():
            assert self.scheduler.now < deadline, f"the condition did not come true: {self.cluster}"
            self.scheduler.run_for(step_s)

    # --- members ---

    @property
    def cluster(self):
        return self.etcd.memory.read().cluster

    @property
    def leader(self):
        found = self.cluster.member(self.cluster.leader)
        return found and found.node_id

    @property
    def in_sync(self):
        return [each.node_id for each in self.cluster.members if each.directory_id in self.cluster.in_sync]

    @property
    def acknowledged(self):
        return self.count.acknowledged if self.count else self.events["acknowledged"]

    def change_state(self, change):
        self.etcd.memory.compare_and_set(self.etcd.memory.read().revision, change(self.cluster))

    def format_disk(self, node_id, *, has_data=False):
        disk, directory_id = MemoryFilesystem(), self.chance.randbytes(4).hex()
        replication_log.create_log(disk, ROOT, sequence=1, epoch=1, runtime=self.runtime)
        if has_data and self.count:
            disk.open(f"{ROOT}/catalog.db", create=True).write_at((first_catalog(),), 0)
        identity = MemberFile(cluster_name="default", history="h", node_id=node_id, directory_id=directory_id)
        write_member_file(disk, ROOT, replace(identity, settled=int(has_data)))
        self.disks[node_id] = Disk(disk)
        entry = MemberEntry(node_id=node_id, directory_id=directory_id, link_address=f"node:{node_id}")
        self.change_state(lambda cluster: cluster.with_member(entry))

    def start(self, node_id, *, delay_s=0.0):
        process = self.processes[node_id] = Process(node_id)
        disk = self.disks[node_id]

        def serve(leading):
            self.events["takeover"] += 1
            workload = (
                Transactions(self.scheduler, running, leading, self.count)
                if self.count
                else Workload(
                    self.scheduler,
                    leading,
                    self.promised,
                    self.deleted,
                    events=self.events,
                    may_delete=lambda: self.deletes_topics,
                )
            )
            if workload.run(lambda: self.is_loaded and leading not in handing_over):
                if leading in handing_over:
                    running.hand_over(leading, is_leaving=False)
                else:
                    self.finished.append(leading)
                    leading.loop_seen_at = None  # the broker has stopped, but this member still leads

        def hand_over(leading):
            handing_over.add(leading)
            if leading in self.finished:
                running.hand_over(leading, is_leaving=False)

        def fail(error):
            self.scheduler.spawn(process, lambda: _raise(error))

        def boot():
            nonlocal running
            self.scheduler.sleep(delay_s)
            disk.before = partial(self.take_time, node_id)
            opened = self.replicas[node_id] = WatchedReplica(
                self,
                disk,
                ROOT,
                read_member_file(disk, ROOT),
                min_in_sync=2,
                file_bytes=LOG_FILE_BYTES,
                may_need_copy=node_id == self.victim,
                runtime=simulated_runtime(self.scheduler, clock_error_s=self.clock_errors_s.get(node_id, 0)),
            )
            stored = self.etcd.memory.read()
            running = member.Member(
                opened,
                self.etcd,
                stored,
                config=CONFIG,
                timing=TIMING,
                listener=Listener(self.network, node_id),
                dial=self.network.dial,
                tls=None,
                on_leading=lambda leading: self.scheduler.spawn(process, lambda: serve(leading)),
                on_handover=hand_over,
                on_failure=fail,
            )
            self.members[node_id] = running
            running.start(stored)

        running, handing_over = None, set()
        self.scheduler.spawn(process, boot)

    def take_time(self, node_id, operation):
        if operation.startswith("sync"):
            until, sync_s = self.slow_until.get(node_id, (0, 0))
            self.scheduler.sleep(max(0, min(sync_s, until - self.scheduler.now)) + self.chance.expovariate(300))
        elif operation in ("write_at", "read_at", "rename", "remove"):
            self.scheduler.preempt()

    def stop(self, node_id, *, is_silent):
        self.processes[node_id].is_dead = True
        self.disks[node_id].before = lambda _: None
        self.network.drop(node_id, is_silent=is_silent)

    # --- faults ---

    def duration(self):
        return self.chance.choice((0.3, 1.0, 2.0, 5.0)) * self.chance.uniform(0.5, 1.5)

    def kill(self, node_id):
        self.stop(node_id, is_silent=False)
        self.start(node_id, delay_s=self.duration())

    def cut_power(self, node_id):
        self.stop(node_id, is_silent=True)
        self.disks[node_id] = Disk(self.disks[node_id].after_power_cut(self.chance))
        self.start(node_id, delay_s=self.duration())

    def cut_all_power(self, _):
        for node_id in NODE_IDS:
            self.cut_power(node_id)

    def freeze(self, node_id):
        self.processes[node_id].frozen_until = self.scheduler.now + self.duration()

    def cut(self, directions):
        self.network.cut_until.update(dict.fromkeys(directions, self.scheduler.now + self.duration()))

    def cut_link(self, node_id):
        other = self.chance.choice([each for each in (ETCD, *NODE_IDS) if each != node_id])
        self.cut(self.chance.sample([(node_id, other), (other, node_id)], self.chance.randint(1, 2)))

    def isolate(self, node_id):
        others = NODE_IDS if self.chance.random() < 0.5 else (ETCD, *NODE_IDS)
        self.cut(pair for pair in permutations(others, 2) if node_id in pair)

    def cut_etcd(self, _):
        self.cut(pair for pair in permutations((ETCD, *NODE_IDS), 2) if ETCD in pair)

    def slow_disk(self, node_id):
        self.slow_until[node_id] = self.scheduler.now + 2 * self.duration(), self.chance.uniform(0.1, 2)

    def hang_disk(self, node_id):
        self.slow_until[node_id] = self.scheduler.now + 2 * self.duration(), math.inf

    def slow_etcd(self, _):
        self.etcd.slow_until, self.etcd.write_s = self.scheduler.now + 2 * self.duration(), self.chance.uniform(0.3, 6)

    def lose_hints(self, node_id):
        with instantly(self.disks[node_id]) as disk:
            if disk.exists(f"{ROOT}/cluster/hints"):
                remove_tree(disk, f"{ROOT}/cluster/hints")

    def hand_over(self, _):
        self.change_state(lambda cluster: replace(cluster, successor=self.chance.choice(cluster.in_sync)))

    # --- damage ---

    def take_snapshot(self):
        self.snapshot = self.disks[self.victim].after_kill()
        self.snapshot_last = max(self.applied, default=1) + 1

    def damage(self, how, *arguments):
        """Damage the victim's files, if another member has them."""
        if set(self.in_sync) - {self.victim}:
            with instantly(self.disks[self.victim]) as disk:
                how(disk, self.chance, *arguments)

    def flip_bit(self):
        self.damage(damage.flip_bit, self.chance.choice(["", ".log"]))

    def truncate_file(self):
        self.damage(damage.truncate_file)

    def remove_file(self):
        self.damage(damage.remove_file)

    def roll_back_partition(self):
        if self.chance.random() < 0.5:
            self.kill(self.victim)
        self.damage(damage.restore_partition, self.snapshot)

    def roll_back(self):
        """Restore the whole disk, outside the documented window: etcd or both other members can tell."""
        committed = self.cluster.committed
        is_known = len(self.in_sync) > 1 and committed is not None and committed.sequence > self.snapshot_last
        if is_known or len(self.in_sync) == len(NODE_IDS):
            self.stop(self.victim, is_silent=True)
            self.disks[self.victim] = Disk(self.snapshot)
            self.start(self.victim, delay_s=self.duration())

    def corrupt_own_file(self):
        if len(self.in_sync) == len(NODE_IDS):
            self.kill(self.victim)
            self.damage(damage.corrupt_own_file)

    def trust_damaged_files(self):
        """Start the victim as after an upgrade, so that its first manifest has the checksum of a damaged segment."""
        if len(self.in_sync) == len(NODE_IDS) and not self.replicas[self.victim].member.unfinished:
            self.kill(self.victim)
            self.upgrade_with_damage()

    def upgrade_with_damage(self):
        self.damage(damage.flip_bit, ".log")
        with instantly(self.disks[self.victim]) as disk:
            write_member_file(disk, ROOT, replace(read_member_file(disk, ROOT), format=1))

    def lose_disk(self):
        """Replace the disk, under the condition of `cluster join --replace`: another member is in sync."""
        if set(self.in_sync) - {self.victim}:
            self.stop(self.victim, is_silent=True)
            self.format_disk(self.victim)
            self.take_snapshot()
            self.start(self.victim, delay_s=self.duration())

    # --- checks ---

    def on_apply(self, sequence, changes):
        assert self.applied.setdefault(sequence, list(changes)) == list(changes), "members applied different entries"

    def on_repair(self):
        assert self.scheduler.process.node_id == self.victim, "damage has reached a healthy member"
        self.events["repair"] += 1

    def files(self, node_id):
        with instantly(self.disks[node_id]) as disk:
            return contents(disk, ROOT)

    def heal(self):
        """Wait until a leader has finished its work, and all members are in sync and have the same files."""

        def is_healed():
            cluster = self.cluster
            is_finished = any(not each.is_closed and each.stored.cluster == cluster for each in self.finished)
            is_whole = is_finished and set(cluster.in_sync) == {each.directory_id for each in cluster.members}
            return is_whole and self.files(1) == self.files(2) == self.files(3)

        self.run_until(is_healed, step_s=1)

    def check(self):
        found = {}
        with instantly(self.disks[1]) as disk:
            for directory in (f"{ROOT}/{name}" for name in disk.list_names(ROOT) if name.startswith("topic=")):
                findings = verify_table(disk, directory, is_deep=True).findings
                assert all(each.kind is Kind.SEGMENT_REMOVED for each in findings), findings  # awaiting deletion
                found[find_owner(disk, directory)] = TableReader(disk, directory)
            for topic_id, promised in self.promised.items():
                start = promised.start_offset_max
                stored = {record.offset: record.value for record in found[topic_id].read(start)}
                kept = {offset: value for offset, value in promised.values.items() if offset >= start}
                assert kept.items() <= stored.items(), "an acknowledged record is lost"
            if self.count:
                self.count.check(disk)
                self.events["transactions"] = self.count.acknowledged
        return self.files(1)


def _raise(error):
    raise error
