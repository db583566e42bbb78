"""A small world of three members around the real `MemberState`, for an exhaustive search and for random walks.

Any step can happen at any time, so every timing of the real timeouts is covered. A log is the tuple of its entries. A
write to etcd is issued in one step and may be applied in any later one, even after its sender has crashed.
"""

from collections.abc import Iterator
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from exactlog.core.cluster.cluster_state_format import ClusterState
from exactlog.core.cluster.member import MemberState, Tail, Verdict

NAMES = "abc"


class ViolationError(Exception):
    """An invariant does not hold."""


class Budget(NamedTuple):
    """How many more steps of each kind may happen."""

    epochs: int = 2
    entries: int = 2
    set_changes: int = 2
    failures: int = 1
    loses_disks: bool = True


class Node(NamedTuple):
    state: MemberState
    log: tuple  # of (epoch, a unique number)
    stored_epoch: int


class World(NamedTuple):
    nodes: tuple
    cluster: ClusterState
    revision: int
    late_writes: frozenset  # of (revision, cluster state)
    committed: tuple  # the longest log that any member has applied
    budget: Budget

    def put(self, index, node, **changes):
        return self._replace(nodes=(*self.nodes[:index], node, *self.nodes[index + 1 :]), **changes)

    def spend(self, kind):
        return self.budget._replace(**{kind: getattr(self.budget, kind) - 1})


class Model:
    """The steps of the world. `machine` is `MemberState` or a faulty subclass."""

    def __init__(self, machine=MemberState, *, keeps_id_of_lost_disk=False):
        self._machine = machine
        self._keeps_id = keeps_id_of_lost_disk

    def initial(self, budget):
        """Members a and b are in sync. Member c has the same data but is outside the set."""
        log = ((0, -1),)
        states = [self._machine(directory_id=name, min_in_sync=2, last=1, committed=1) for name in NAMES]
        cluster = ClusterState(cluster_id="", history="", epoch=0, leader=None, in_sync=("a", "b"), members=())
        return World(tuple(Node(state, log, 0) for state in states), cluster, 1, frozenset(), log, budget)

    def successors(self, world) -> Iterator[tuple[str, World]]:
        """Yield every step and the checked world after it."""
        for label, after in self._steps(world):
            if after != world:
                try:
                    yield label, _checked(after)
                except ViolationError as violation:
                    raise ViolationError(f"{label}: {violation}") from None

    def _steps(self, world):
        for revision, cluster in sorted(world.late_writes, key=lambda write: write[1].in_sync):
            assert revision == world.revision
            yield f"etcd stores {cluster.in_sync}", _written(world, cluster)
        for index, node in enumerate(world.nodes):
            if node.state.leading is None:
                yield from self._take_over(world, index, node)
            else:
                yield from self._lead(world, index, node)
            if world.budget.failures:
                yield from self._fail(world, index, node)

    def _take_over(self, world, index, node):
        cluster = node.state.takeover(world.cluster) if world.budget.epochs and node.log else None
        if cluster is not None:
            if cluster.epoch <= world.cluster.epoch:
                raise ViolationError(f"epoch {cluster.epoch} is led twice")
            after = _written(world, cluster)
            leader = Node(node.state.lead(cluster, after.revision), node.log, cluster.epoch)
            yield f"{NAMES[index]} takes over", after.put(index, leader, budget=world.spend("epochs"))

    def _fail(self, world, index, node):
        budget, name = world.spend("failures"), NAMES[index]
        # A member syncs what it has applied only now and then, so a restart may not know that its last entry committed.
        state = node.state.restart(stored_epoch=node.stored_epoch, last=len(node.log), applied=min(1, len(node.log)))
        yield (
            f"{name} restarts",
            world.put(index, Node(state, node.log[: state.last], node.stored_epoch), budget=budget),
        )
        if budget.loses_disks:
            empty = self._machine(directory_id=name if self._keeps_id else name.upper(), min_in_sync=2)
            budget = budget._replace(loses_disks=False)
            yield f"{name} loses its disk", world.put(index, Node(empty, (), 0), budget=budget)

    def _lead(self, world, index, node):
        state, name = node.state, NAMES[index]

        def changed(after, **changes):
            return world.put(index, node._replace(state=after), **changes)

        yield f"{name} reads the cluster state", changed(state.observe(world.cluster, world.revision))
        if world.budget.entries and state.committed == state.last:
            after = state.append()
            log = (*node.log, (state.epoch, world.budget.entries))
            leader = Node(after.on_synced(state.directory_id, after.last), log, node.stored_epoch)
            yield f"{name} appends", world.put(index, leader, budget=world.spend("entries"))
        for other, follower in enumerate(world.nodes):
            if other != index and follower.state.may_follow(state.epoch):
                yield from self._feed(world, index, other)
        yield from self._change_set(world, state, name, changed)

    def _change_set(self, world, state, name, changed):
        proposals = [(f"{name} proposes to add", state.propose_add(), world.budget)]
        if state.leading.adding is not None:
            yield f"{name} abandons adding", changed(state.abandon_add())
        if world.budget.set_changes:
            budget = world.spend("set_changes")
            for each in (follower.state.directory_id for follower in world.nodes):
                if (adding := state.begin_add(each)) != state:
                    yield f"{name} awaits {each}", changed(adding, budget=budget)
            members = sorted(state.leading.in_sync)
            proposals += [(f"{name} proposes to remove {each}", state.propose_remove(each), budget) for each in members]
        for label, after, budget in proposals:
            if after != state:
                late = world.late_writes
                if state.leading.revision == world.revision:  # otherwise the comparison can never succeed
                    in_sync = tuple(sorted(after.leading.proposed))
                    late |= {(world.revision, replace(world.cluster, in_sync=in_sync))}
                yield label, changed(after, late_writes=late, budget=budget)

    def _feed(self, world, index, other):
        """Let a follower connect and receive one message."""
        leader, follower = world.nodes[index], world.nodes[other]
        label = f"{NAMES[index]} feeds {NAMES[other]}"
        if leader.state.epoch < follower.stored_epoch:
            raise ViolationError(f"{label}: it accepts a lower epoch than it has stored")
        state, log = follower.state.follow(leader.state.epoch), follower.log
        tail = Tail(len(log), log[-1][0] if log else 0, state.committed == state.last)
        own_epoch = leader.log[len(log) - 1][0] if 0 < len(log) <= len(leader.log) else None
        verdict = leader.state.reconcile(tail, own_epoch)
        if verdict is Verdict.LOST:
            raise ViolationError(f"{label}: the leader has lost data")
        if verdict is Verdict.DROP:
            yield f"{label}, which drops", world.put(other, Node(state.drop_last(), log[:-1], state.epoch))
            return
        if verdict is Verdict.COPY:
            if state.directory_id in leader.state.awaited:
                return
            log = leader.log[: leader.state.committed]
        else:
            log = (*log, *leader.log[len(log) : len(log) + 1])
        state = state.on_entries(last=len(log), leader_committed=leader.state.committed)
        fed = world.put(other, Node(state, log, state.epoch))
        yield f"{label}, and the response is lost", fed
        yield label, fed.put(index, leader._replace(state=leader.state.on_synced(state.directory_id, len(log))))


def _written(world, cluster):
    return world._replace(cluster=cluster, revision=world.revision + 1, late_writes=frozenset())


def _checked(world):
    committed = world.committed
    for node in world.nodes:
        applied = node.log[: node.state.committed]
        if applied[: len(committed)] != committed[: len(applied)]:
            raise ViolationError("two members have applied different entries")
        if node.state.committed < node.state.last - 1:
            raise ViolationError("more than the last entry is in doubt")
        committed = max(committed, applied, key=len)
    in_sync = [node for node in world.nodes if node.state.directory_id in world.cluster.in_sync]
    if not in_sync:
        raise ViolationError("one lost disk has destroyed the whole in-sync set")
    if any(node.log[: len(committed)] != committed for node in in_sync):
        raise ViolationError("a directory of the in-sync set lacks a committed entry")
    return world if committed is world.committed else world._replace(committed=committed)


def search(model, budget):
    """Visit every reachable world, and return their number. A violation names the steps that led to it."""
    start = model.initial(budget)
    reached_by = {start: None}
    frontier = [start]
    for world in frontier:
        try:
            for label, after in model.successors(world):
                if after not in reached_by:
                    reached_by[after] = (world, label)
                    frontier.append(after)
        except ViolationError as violation:
            steps, earlier = [str(violation)], world
            while reached_by[earlier] is not None:
                earlier, label = reached_by[earlier]
                steps.append(label)
            raise ViolationError("; ".join(reversed(steps))) from None
    return len(reached_by)


def walk(model, budget, *, seed, steps):
    """Take random steps, and return their labels and the final world. The seed determines everything."""
    chance, world, labels = Random(seed), model.initial(budget), []
    for _ in range(steps):
        choices = list(model.successors(world))
        if not choices:
            break
        # Failures and takeovers are rare, or they would use up their budget before anything commits.
        weights = [0.1 if label.endswith(("restarts", "disk", "takes over")) else 1 for label, _ in choices]
        label, world = chance.choices(choices, weights)[0]
        labels.append(label)
    return labels, world
