"""Three members of the real protocol code under seeded faults. The same seed always gives the same run."""

import hashlib
from collections import Counter
from contextlib import ExitStack
from itertools import permutations
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from msgspec.structs import replace

from exactlog.cluster.disk import applier, replica, replication_log, snapshot
from exactlog.cluster.disk.member_file import MemberFile, read_member_file, write_member_file
from exactlog.cluster.protocol import follower, leader, member
from exactlog.cluster.serving import replicated_filesystem
from exactlog.core.cluster.cluster_state_format import ClusterState, MemberEntry
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.storage.deltalog.table_owner import find_owner
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.fs.atomic_write import remove_tree
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.verify.findings import Kind
from exactlog.storage.verify.partition import verify_table
from exactlog.testing import FailingFilesystem
from tests.cluster.simulation.network import ETCD, Etcd, Listener, Network, Selector
from tests.cluster.simulation.scheduler import Process, Scheduler
from tests.cluster.simulation.workload import PARTITIONS, ROOT, Workload, directory_of
from tests.cluster.support import contents

NODE_IDS = (1, 2, 3)
FAULTS = 12
HEALING_S_MAX = 120
CONFIG = BrokerConfig(cluster_hints_bytes=20_000)
LOG_FILE_BYTES = 2_000


def simulate(seed):
    """Run one seed and check the result. Return a fingerprint of the run, and the count of each kind of event."""
    scheduler = Scheduler(Random(seed))
    stand_ins = {
        "threading": scheduler.threading_module(),
        "time": scheduler.time_module(),
        "random": scheduler.chance,
        "secrets": SimpleNamespace(
            token_bytes=scheduler.chance.randbytes, token_hex=lambda size: scheduler.chance.randbytes(size).hex()
        ),
        "selectors": SimpleNamespace(DefaultSelector=Selector, EVENT_READ=None),
    }
    with ExitStack() as stack:
        for module in (applier, replica, replication_log, snapshot, follower, leader, member, replicated_filesystem):
            for name in stand_ins.keys() & vars(module).keys():
                stack.enter_context(patch.object(module, name, stand_ins[name]))
        stack.callback(scheduler.close)
        world = World(scheduler)
        stack.enter_context(world.watching(applier.Applier, "apply", world.on_apply))
        stack.enter_context(world.watching(replica.Replica, "begin_copy", lambda: world.events.update(["copy"])))
        stack.enter_context(world.watching(replica.Replica, "drop_last", lambda: world.events.update(["drop"])))
        files = world.run()
        digest = hashlib.sha256(repr((scheduler.switches, scheduler.now, sorted(files.items()))).encode())
        return digest.hexdigest(), world.events


class Disk(FailingFilesystem):
    """A disk on which moving a directory is atomic in a power cut, as on every journaling file system."""

    def rename(self, source, target):
        super().rename(source, target)
        if replica.is_directory(self, target):
            before, self.before = self.before, lambda _: None
            for path in (source, target):
                self.sync_directory(path.rpartition("/")[0])
            self.before = before


class World:
    def __init__(self, scheduler):
        self.scheduler, self.chance = scheduler, scheduler.chance
        self.network = Network(scheduler)
        self.etcd = Etcd(self.network)
        self.disks, self.processes, self.slow_until = {}, {}, {}
        self.promised, self.applied, self.events = {}, {}, Counter()
        self.is_loaded, self.finished = True, []
        first = ClusterState(cluster_id="c", history="h", epoch=1, leader=None, in_sync=(), members=())
        self.etcd.memory.compare_and_set(0, first)
        for node_id in NODE_IDS:
            self.format_disk(node_id, has_data=node_id == 1)
        self.change_state(lambda cluster: replace(cluster, in_sync=(cluster.members[0].directory_id,)))

    def run(self):
        for node_id in NODE_IDS:
            self.start(node_id)
        faults = (self.kill, self.cut_power, self.cut_all_power, self.freeze, self.cut_link, self.isolate)
        faults += (self.cut_etcd, self.slow_disk, self.lose_hints, self.lose_disk, self.hand_over)
        for _ in range(FAULTS):
            self.scheduler.run_for(self.chance.expovariate(1 / 1.5))
            is_leader_hit = self.chance.random() < 0.5 and self.cluster.member(self.cluster.leader)
            fault = self.chance.choice(faults)
            self.events[fault.__name__] += 1
            fault(is_leader_hit.node_id if is_leader_hit else self.chance.choice(NODE_IDS))
        self.scheduler.run_for(self.duration() + 1)
        self.is_loaded = False
        self.heal()
        return self.check()

    # --- members ---

    @property
    def cluster(self):
        return self.etcd.memory.read().cluster

    def change_state(self, change):
        self.etcd.memory.compare_and_set(self.etcd.memory.read().revision, change(self.cluster))

    def format_disk(self, node_id, *, has_data=False):
        disk, directory_id = MemoryFilesystem(), self.chance.randbytes(4).hex()
        replication_log.create_log(disk, ROOT, sequence=1, epoch=1)
        identity = MemberFile(cluster_name="default", history="h", node_id=node_id, directory_id=directory_id)
        write_member_file(disk, ROOT, replace(identity, settled=int(has_data)))
        self.disks[node_id] = Disk(disk)
        entry = MemberEntry(node_id=node_id, directory_id=directory_id, link_address=f"node:{node_id}")
        self.change_state(lambda cluster: cluster.with_member(entry))

    def start(self, node_id, *, delay_s=0.0):
        process = self.processes[node_id] = Process(node_id)
        disk = self.disks[node_id]

        def take_time(operation):
            if operation.name.startswith("sync"):
                is_slow = self.scheduler.now < self.slow_until.get(node_id, 0)
                self.scheduler.sleep(self.chance.uniform(0, 7) if is_slow else self.chance.expovariate(300))
            elif operation.name in ("write_at", "rename", "remove", "link"):
                self.scheduler.preempt()

        def serve(leading):
            self.events["takeover"] += 1
            workload = Workload(self.scheduler, leading, self.promised)
            if workload.run(lambda: self.is_loaded and leading not in handing_over):
                if leading in handing_over:
                    running.hand_over(leading, is_leaving=False)
                else:
                    self.finished.append(leading)

        def fail(error):
            self.scheduler.spawn(process, lambda: _raise(error))

        def boot():
            nonlocal running
            self.scheduler.sleep(delay_s)
            disk.before = take_time
            opened = replica.Replica(disk, ROOT, read_member_file(disk, ROOT), min_in_sync=2, file_bytes=LOG_FILE_BYTES)
            stored = self.etcd.memory.read()
            running = member.Member(
                opened,
                self.etcd,
                stored,
                config=CONFIG,
                listener=Listener(self.network, node_id),
                dial=self.network.dial,
                tls=None,
                free_bytes=lambda: 2**40,
                on_leading=lambda leading: self.scheduler.spawn(process, lambda: serve(leading)),
                on_handover=handing_over.add,
                on_failure=fail,
            )
            running.start(stored)

        running, handing_over = None, set()
        self.scheduler.spawn(process, boot)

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
        self.slow_until[node_id] = self.scheduler.now + self.duration()

    def lose_hints(self, node_id):
        disk = self.disks[node_id]
        before, disk.before = disk.before, lambda _: None
        if disk.exists(f"{ROOT}/cluster/hints"):
            remove_tree(disk, f"{ROOT}/cluster/hints")
        disk.before = before

    def lose_disk(self, node_id):
        """Replace a disk, under the condition of `cluster join --replace`: another member is in sync."""
        cluster = self.cluster
        if any(each.node_id != node_id and each.directory_id in cluster.in_sync for each in cluster.members):
            self.stop(node_id, is_silent=True)
            self.format_disk(node_id)
            self.start(node_id, delay_s=self.duration())

    def hand_over(self, _):
        self.change_state(lambda cluster: replace(cluster, successor=self.chance.choice(cluster.in_sync)))

    # --- checks ---

    def watching(self, owner, name, observe):
        """Return a patch that calls `observe` with the arguments of each call of a method."""
        method = getattr(owner, name)

        def watched(instance, *arguments):
            observe(*arguments)
            return method(instance, *arguments)

        return patch.object(owner, name, watched)

    def on_apply(self, sequence, changes):
        assert self.applied.setdefault(sequence, list(changes)) == list(changes), "members applied different entries"

    def heal(self):
        """Wait until a leader has finished its work, and all members are in sync and have applied it."""
        for _ in range(HEALING_S_MAX):
            self.scheduler.run_for(1)
            cluster = self.cluster
            is_whole = set(cluster.in_sync) == {each.directory_id for each in cluster.members}
            if is_whole and any(not each.is_closed and each.stored.cluster == cluster for each in self.finished):
                for node_id in NODE_IDS:
                    self.disks[node_id].before = lambda _: None
                if all(contents(self.disks[node_id], ROOT) == contents(self.disks[1], ROOT) for node_id in NODE_IDS):
                    return
        first, *others = (contents(self.disks[node_id], ROOT) for node_id in NODE_IDS)
        differing = {name for other in others for name, _ in other.items() ^ first.items()}
        assert not differing, differing
        raise AssertionError(f"no leader serves with all members in sync: {self.cluster}")

    def check(self):
        disk, found = self.disks[1], {}
        for directory in map(directory_of, PARTITIONS):
            if disk.exists(directory):
                findings = verify_table(disk, directory, is_deep=True).findings
                assert all(each.kind is Kind.SEGMENT_REMOVED for each in findings), findings  # awaiting deletion
                found[find_owner(disk, directory)] = TableReader(disk, directory)
        for topic_id, promised in self.promised.items():
            stored = {record.offset: record.value for record in found[topic_id].read(promised.start_offset_max)}
            kept = {offset: value for offset, value in promised.values.items() if offset >= promised.start_offset_max}
            assert kept.items() <= stored.items(), "an acknowledged record is lost"
            self.events["acknowledged"] += len(promised.values)
        return contents(disk, ROOT)


def _raise(error):
    raise error
