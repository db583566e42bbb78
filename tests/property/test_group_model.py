"""Consumer groups compared with a naive model, on virtual time, with failed group commits and crashes.

Like real clients, the model clients join, sync, send heartbeats, commit and rejoin. Some stop responding and some
leave. After every step, the shard must match its log, and every acknowledged result must still hold.
"""

import itertools
import json

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from exactlog.core.group.requests import (
    Client,
    CommitRequest,
    HeartbeatRequest,
    JoinRequest,
    LeaveRequest,
    NewOffset,
    SyncRequest,
)
from exactlog.core.group.shard import GroupLimits, GroupShard
from exactlog.core.model.decisions import SetTimer
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import Offset, TopicPartition
from tests.support.group_runtime import Topics

SESSION_MS = 10_000
REBALANCE_MS = 20_000
BEAT_MS = 1_000
PARTITIONS = 6
GROUP = "readers"
PROTOCOLS = (("range", b"metadata"),)


class Waiter:
    """Passes exactly one response to a callback. It drops the response if the broker has crashed since the request."""

    def __init__(self, then):
        self._then = then
        self.told = 0
        self.is_gone = False

    def respond(self, outcome):
        self.told += 1
        assert self.told == 1, "answered twice"
        if not self.is_gone:
            self._then(outcome)

    def fail(self, error_code):
        self.respond(Rejection(error_code))


class Rejection:
    def __init__(self, error_code):
        self.error_code = error_code


class Runtime:
    """Runs one shard with an in-memory log, manually completed group commits, and timers on virtual time."""

    def __init__(self):
        self.now_ms = 1_000_000
        self.log = []
        self.ids = itertools.count(1)
        self.waiters = []
        self._begin(GroupShard(self._limits(), Topics(), new_id=self._new_id))

    def _limits(self):
        return GroupLimits(session_timeout_ms_min=1)

    def _new_id(self):
        return f"{next(self.ids):06d}"

    def _begin(self, shard):
        self.shard = shard
        self.timers = {}
        self.undecided = []
        self.responses = []

    def waiter(self, then):
        self.waiters.append(Waiter(then))
        return self.waiters[-1]

    def run(self, decision):
        for record in decision.records:
            self.shard.replay(record)
            self.undecided.append(record)
        for change in decision.timers:
            if isinstance(change, SetTimer):
                self.timers[change.key] = self.now_ms + change.delay_ms
            else:
                self.timers.pop(change.key, None)
        self.responses += decision.responses
        if not self.undecided:
            self._give()

    def _give(self):
        responses, self.responses = self.responses, []
        for response in responses:
            response.waiter.respond(response.outcome)

    def commit(self):
        """Complete the group commit."""
        records, self.undecided = self.undecided, []
        for record in records:
            self.log.append((record.encode_key(), record.encode_value()))
            self.shard.replay_committed(record)
        self._give()

    def fail(self):
        """Fail the group commit, as a disk error does."""
        responses, self.responses, self.undecided = self.responses, [], []
        for response in responses:
            response.waiter.fail(ErrorCode.NOT_COORDINATOR)
        self.run(self.shard.reset(now_ms=self.now_ms))

    def crash(self):
        """Drop all pending responses, and reload the shard from the committed log."""
        for waiter in self.waiters:
            waiter.is_gone = True
        self._begin(self.restored())
        self.run(self.shard.loaded(now_ms=self.now_ms))

    def restored(self):
        """Return a new shard loaded from the log."""
        shard = GroupShard(self._limits(), Topics(), new_id=self._new_id)
        for key, value in self.log:
            shard.restore(key, value)
        return shard

    def advance(self, duration_ms):
        """Advance virtual time, and fire the due timers in order."""
        end_ms = self.now_ms + duration_ms
        while self.timers:
            key = min(self.timers, key=self.timers.get)
            if self.timers[key] > end_ms:
                break
            self.now_ms = max(self.now_ms, self.timers.pop(key))
            self.run(self.shard.time_out(key, now_ms=self.now_ms))
        self.now_ms = end_ms


class Consumer:
    """A model of a Kafka consumer's group protocol."""

    def __init__(self, runtime, number, instance_id=None):
        self.runtime = runtime
        self.client = Client(f"client-{number}", "/127.0.0.1")
        self.instance_id = instance_id
        self.member_id = ""
        self.generation_id = -1
        self.joined = None  # the join response, kept until the consumer sends its sync request
        self.owned = None  # partitions, once assigned
        self.is_waiting = False
        self.is_fenced = False

    @property
    def is_stable(self):
        return self.owned is not None and not self.is_waiting

    def ask(self, method, request, then):
        self.is_waiting = True

        def take(outcome):
            self.is_waiting = False
            then(outcome)

        shard, waiter = self.runtime.shard, self.runtime.waiter(take)
        self.runtime.run(getattr(shard, method)(request, waiter, now_ms=self.runtime.now_ms))

    def lost_connection(self):
        """Abandon the pending request, because the broker has crashed."""
        if self.is_waiting:
            self.is_waiting = False
            self.joined = self.owned = None

    # --- requests ---------------------------------------------------------------------------------------------

    def act(self):
        """Send the next request, unless one is pending."""
        if self.is_waiting or self.is_fenced:
            return
        if self.joined is not None:
            self.sync()
        elif self.owned is None:
            self.join()
        else:
            self.beat()

    def join(self):
        self.owned = None
        request = JoinRequest(
            group_id=GROUP,
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            client=self.client,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=REBALANCE_MS,
            protocol_type="consumer",
            protocols=PROTOCOLS,
            needs_member_id=self.instance_id is None,
            may_skip_assignment=True,
        )
        self.ask("join", request, self._joined)

    def _joined(self, response):
        match response.error_code:
            case ErrorCode.NONE:
                self.member_id, self.generation_id = response.member_id, response.generation_id
                self.joined = response
            case ErrorCode.MEMBER_ID_REQUIRED:
                self.member_id = response.member_id
            case ErrorCode.UNKNOWN_MEMBER_ID:
                self.member_id = ""
            case ErrorCode.FENCED_INSTANCE_ID:
                self.is_fenced = True
            case ErrorCode.NOT_COORDINATOR | ErrorCode.REBALANCE_IN_PROGRESS:
                pass
            case unexpected:
                pytest.fail(f"a join was answered {unexpected!r}")

    def sync(self):
        joined, self.joined = self.joined, None
        assignments = {}
        if joined.leader == self.member_id and not joined.skip_assignment:
            members = [member_id for member_id, _, _ in joined.members]
            assignments = {
                member_id: json.dumps(list(range(PARTITIONS))[index :: len(members)]).encode()
                for index, member_id in enumerate(members)
            }
        request = SyncRequest(
            group_id=GROUP,
            generation_id=self.generation_id,
            member_id=self.member_id,
            group_instance_id=self.instance_id,
            protocol_type="consumer",
            protocol_name="range",
            assignments=assignments,
        )
        self.ask("sync", request, self._synced)

    def _synced(self, response):
        match response.error_code:
            case ErrorCode.NONE:
                self.owned = frozenset(json.loads(response.assignment or b"[]"))
            case ErrorCode.UNKNOWN_MEMBER_ID:
                self.member_id = ""
            case ErrorCode.FENCED_INSTANCE_ID:
                self.is_fenced = True
            case ErrorCode.REBALANCE_IN_PROGRESS | ErrorCode.ILLEGAL_GENERATION | ErrorCode.NOT_COORDINATOR:
                pass
            case unexpected:
                pytest.fail(f"a sync was answered {unexpected!r}")

    def beat(self):
        request = HeartbeatRequest(
            group_id=GROUP,
            generation_id=self.generation_id,
            member_id=self.member_id,
            group_instance_id=self.instance_id,
        )
        self.ask("heartbeat", request, self._look_at)

    def _look_at(self, response):
        match response.error_code:
            case ErrorCode.NONE | ErrorCode.NOT_COORDINATOR:
                pass
            case ErrorCode.REBALANCE_IN_PROGRESS | ErrorCode.ILLEGAL_GENERATION:
                self.owned = None
            case ErrorCode.UNKNOWN_MEMBER_ID:
                self.owned, self.member_id = None, ""
            case ErrorCode.FENCED_INSTANCE_ID:
                self.owned, self.is_fenced = None, True
            case unexpected:
                pytest.fail(f"a heartbeat was answered {unexpected!r}")

    def leave(self):
        self.owned = None
        request = LeaveRequest(group_id=GROUP, members=((self.member_id, self.instance_id),))
        self.ask("leave", request, lambda _: None)


class Groups(RuleBasedStateMachine):
    """The state machine that Hypothesis drives."""

    @initialize()
    def begin(self):
        self.runtime = Runtime()
        self.numbers = itertools.count(1)
        self.offsets = itertools.count(1)
        self.consumers = []
        self.acknowledged = {}
        self.unsure = {}
        """Offsets whose commit has no response yet. They may or may not be stored."""

    # --- clients ------------------------------------------------------------------------------------------------

    @rule(instance_id=st.sampled_from([None, None, "one", "two"]))
    def start(self, instance_id):
        if len(self.consumers) < 5:
            consumer = Consumer(self.runtime, next(self.numbers), instance_id)
            self.consumers.append(consumer)
            consumer.join()

    @rule(index=st.integers(0, 4))
    def act(self, index):
        if index < len(self.consumers):
            self.consumers[index].act()

    @rule()
    def all_act(self):
        for consumer in self.consumers:
            consumer.act()

    @rule(index=st.integers(0, 4))
    def fall_silent(self, index):
        if index < len(self.consumers):
            self.consumers.pop(index)

    @rule(index=st.integers(0, 4))
    def leave(self, index):
        if index < len(self.consumers) and self.consumers[index].is_stable:
            self.consumers.pop(index).leave()

    @rule(index=st.integers(0, 4))
    def commit_offset(self, index):
        if index >= len(self.consumers) or not self.consumers[index].is_stable or not self.consumers[index].owned:
            return
        consumer = self.consumers[index]
        key, offset = TopicPartition("t", min(consumer.owned)), next(self.offsets)
        request = CommitRequest(
            group_id=GROUP,
            generation_id=consumer.generation_id,
            member_id=consumer.member_id,
            group_instance_id=consumer.instance_id,
            offsets=(NewOffset(key, Offset(offset), -1, ""),),
        )
        self.unsure.setdefault(key, set()).add(offset)

        def take(response):
            if getattr(response, "errors", None) == (ErrorCode.NONE,):
                self.acknowledged[key] = offset
                self.unsure[key] = {later for later in self.unsure[key] if later > offset}
            elif hasattr(response, "errors"):
                self.unsure[key].discard(offset)  # rejected, so it was never written

        shard, waiter = self.runtime.shard, self.runtime.waiter(take)
        self.runtime.run(shard.commit_offsets(request, waiter, now_ms=self.runtime.now_ms))

    # --- group commits, crashes and time ------------------------------------------------------------------------

    @rule()
    def commit_round(self):
        self.runtime.commit()

    @precondition(lambda self: self.runtime.undecided)
    @rule()
    def fail_round(self):
        self.runtime.fail()

    @rule()
    def crash(self):
        self.runtime.crash()
        for consumer in self.consumers:
            consumer.lost_connection()

    @rule(duration_ms=st.sampled_from([1, BEAT_MS, SESSION_MS // 2, SESSION_MS + 1, REBALANCE_MS + 1]))
    def pass_time(self, duration_ms):
        self.runtime.advance(duration_ms)

    @rule()
    def settle(self):
        """Check that live consumers reach one owner per partition within a session plus a rebalance timeout."""
        living = self.consumers = [consumer for consumer in self.consumers if not consumer.is_fenced]
        for _ in range((SESSION_MS + REBALANCE_MS) // BEAT_MS + 5):
            for _ in range(4):
                self.runtime.commit()
                for consumer in living:
                    consumer.act()
            self.runtime.commit()
            self.runtime.advance(BEAT_MS)
            living = self.consumers = [consumer for consumer in self.consumers if not consumer.is_fenced]
        if not living:
            return
        assert all(consumer.is_stable for consumer in living), "a consumer is still waiting or has no assignment"
        assert len({consumer.generation_id for consumer in living}) == 1
        owned = [partition for consumer in living for partition in consumer.owned]
        assert sorted(owned) == list(range(PARTITIONS)), "every partition has one owner"
        assert self.runtime.shard.describe(GROUP).state == "Stable"

    # --- invariants ---------------------------------------------------------------------------------------------

    @invariant()
    def live_state_is_replayed_state(self):
        shard, restored = self.runtime.shard, self.runtime.restored()
        assert shard.offsets(GROUP) == restored.offsets(GROUP)
        assert tables_of(shard._committed) == tables_of(restored._committed)

    @invariant()
    def latest_state_is_committed_when_nothing_is_pending(self):
        shard = self.runtime.shard
        if not self.runtime.undecided:
            assert tables_of(shard._latest) == tables_of(shard._committed)

    @invariant()
    def live_records_restore_the_state(self):
        shard = self.runtime.shard
        rewritten = GroupShard(GroupLimits(), Topics(), new_id=lambda: "none")
        for record in shard.live_records():
            rewritten.restore(record.encode_key(), record.encode_value())
        assert tables_of(rewritten._latest) == tables_of(shard._latest)

    @invariant()
    def acknowledged_offsets_are_stored(self):
        committed = self.runtime.shard.offsets(GROUP)
        for key, offset in self.acknowledged.items():
            assert committed[key].offset in {offset} | self.unsure[key]

    @invariant()
    def a_partition_has_one_owner_in_a_generation(self):
        owners = {}
        for consumer in self.consumers:
            for partition in consumer.owned or ():
                rival = owners.setdefault((consumer.generation_id, partition), consumer)
                same_place = rival.instance_id is not None and rival.instance_id == consumer.instance_id
                assert rival is consumer or same_place, "two members own the same partition"

    @invariant()
    def one_member_is_accepted_per_instance_id(self):
        """A member whose group instance id was taken over by another member must be fenced."""
        for instance_id in ("one", "two"):
            accepted = []
            for consumer in self.consumers:
                if consumer.instance_id == instance_id and consumer.is_stable:
                    probe = Consumer(self.runtime, 0, instance_id)
                    probe.member_id, probe.generation_id = consumer.member_id, consumer.generation_id
                    group = self.runtime.shard._groups.get(GROUP)
                    if group and group.check_member(probe.member_id, instance_id) is ErrorCode.NONE:
                        accepted.append(consumer.member_id)
            assert len(set(accepted)) <= 1


def tables_of(table):
    """Return a table's live records as encoded values by encoded key."""
    return {record.encode_key(): record.encode_value() for record in table.live_records()}


Groups.TestCase.settings = settings(stateful_step_count=50, deadline=None)
test_groups = Groups.TestCase
