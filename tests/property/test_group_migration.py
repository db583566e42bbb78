"""Seeded histories of a group whose members use both protocols, with crashes, failed commits and lost responses."""

import random

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.consumer_protocol_format import decode_assignment, decode_subscription, encode_assignment
from tests.property.test_consumer_protocol import Consumer, flat
from tests.support.consumer_group_runtime import ConsumerRuntime
from tests.support.subscriptions import subscription

PARTITIONS = [0, 1, 2, 3]


class Classic:
    """A classic client. Each step sends one request or reads its response. A cooperative one revokes late."""

    def __init__(self, *, is_cooperative):
        self.is_cooperative = is_cooperative
        self.member_id = ""
        self.reading = set()
        self.assigned = set()
        self.phase = "join"
        self.waiting = None
        self.joined = None

    def step(self, group):
        if self.waiting is None:
            self.waiting = self._send(group)
        elif self.waiting.is_done:
            self._receive(self.waiting.error_code, self.waiting.outcome)
            self.waiting = None

    def _send(self, group):
        if self.phase == "join":
            self.reading = self.reading & self.assigned if self.is_cooperative else set()
            protocols = (("range", subscription("cal", self.reading)),)
            return group.join(member_id=self.member_id, protocols=protocols, needs_member_id=True)
        if self.phase == "sync":
            return group.sync(self.member_id, self.joined.generation_id, assign(self.joined.members))
        return group.ask_heartbeat(self.member_id, self.joined.generation_id)

    def _receive(self, error, outcome):
        if error is ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id = outcome.member_id
        elif error is not ErrorCode.NONE:
            self.phase = "join"
            if error in {ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION}:
                self.reading = set()
            if error is ErrorCode.UNKNOWN_MEMBER_ID:
                self.member_id = ""
        elif self.phase == "join":
            self.joined = outcome
            self.phase = "sync"
        elif self.phase == "sync":
            self.assigned = {index for _, index in decode_assignment(outcome.assignment)}
            self.reading |= self.assigned
            self.phase = "beat" if self.reading == self.assigned else "join"

    def leave(self, group):
        group.leave(self.member_id)


def assign(members):
    """Deal out the partitions, but withhold those that another member still owns."""
    owners = {index: name for name, _, metadata in members for _, index in decode_subscription(metadata).owned}
    assignments = {}
    for position, (name, _, _) in enumerate(members):
        free = [index for index in PARTITIONS[position :: len(members)] if owners.get(index, name) == name]
        assignments[name] = encode_assignment(TopicPartition("cal", index) for index in free)
    return assignments


class Modern(Consumer):
    def __init__(self, member_id):
        super().__init__(member_id, None, None)
        self.fields["topic_names"] = ("cal",)
        self.waiting = None

    @property
    def reading(self):
        return {index for _, index in flat(self.owned)}

    def step(self, group):
        if self.waiting is None:
            self.revoke()
            self.waiting = self.send(group)
            return
        if self.waiting.outcome is not None:
            self.receive(self.waiting.outcome)
        self.waiting = None

    def leave(self, group):
        group.send(self.member_id, -1)


def disturb(rng, group, clients, number):
    match rng.choice(["step"] * 40 + ["classic", "modern", "leave", "leave", "crash", "fail"]):
        case "classic" if len(clients) < 4:
            clients.append(Classic(is_cooperative=rng.random() < 0.6))
        case "modern" if len(clients) < 4:
            clients.append(Modern(f"m{number}"))
        case "leave" if len(clients) > 1:
            clients.pop(rng.randrange(len(clients))).leave(group)
        case "step":
            rng.choice(clients).step(group)
        case "fail":
            rng.choice(clients).step(group)
            group.fail_round()
        case "crash":
            group.crash()
            for client in clients:
                client.waiting = None
    group.advance(0)
    group.commit()


@pytest.mark.sample(6)
@pytest.mark.parametrize("seed", range(20))
def test_partition_never_has_two_readers_and_the_mixed_group_converges(seed):
    rng = random.Random(seed)
    group = ConsumerRuntime(commits_at_once=False)
    clients = [Classic(is_cooperative=True)]

    def being_read():
        return sorted(index for client in clients for index in client.reading)

    for number in range(600):
        disturb(rng, group, clients, number)
        assert len(being_read()) == len(set(being_read())), number
    for _ in range(120):
        group.advance(1_000)
        for client in clients:
            client.step(group)
            group.commit()

    assert being_read() == PARTITIONS
    (overview,) = group.shard.groups()
    has_modern = any(isinstance(client, Modern) for client in clients)
    assert (overview.group_type, overview.state) == ("consumer" if has_modern else "classic", "Stable")
    live = [(record.encode_key(), record.encode_value()) for record in group.shard.live_records()]
    rng.shuffle(live)
    assert group.replayed(live).groups() == group.replayed(group.log).groups() == [overview]
