"""Seeded histories of the consumer protocol, and properties of its assignors."""

import random
import sys
from collections import Counter
from uuid import UUID

import pytest

from exactlog.core.group.assignors import ASSIGNORS, Subscribers, TopicShape, assign_range, assign_uniform, pools_of
from exactlog.core.model.error_code import ErrorCode
from tests.support.consumer_group_runtime import ConsumerRuntime

NAMES = ("cal", "cat", "dog")


def flat(partitions):
    return {(topic_id, index) for topic_id, indexes in partitions.items() for index in indexes}


class Consumer:
    """A well-behaved client. It revokes late, and resends all fields after a lost response."""

    def __init__(self, member_id, instance_id, assignor):
        self.member_id = member_id
        self.fields = {"instance_id": instance_id, "assignor": assignor, "rebalance_timeout_ms": 30_000}
        self.epoch = 0
        self.owned = {}
        self.told = {}
        self.is_unsure = True

    def subscribe(self, rng):
        self.fields |= {"topic_names": tuple(rng.sample(NAMES, rng.randint(0, 3))), "regex": rng.choice(("", "ca."))}
        self.is_unsure = True

    def send(self, group):
        fields = self.fields if self.is_unsure else {}
        self.is_unsure = True
        return group.send(self.member_id, self.epoch, owned=self.owned, **fields)

    def receive(self, response):
        if response.error_code is not ErrorCode.NONE:
            self.epoch, self.owned, self.told = 0, {}, {}
            return
        self.epoch, self.is_unsure = response.member_epoch, False
        if response.assignment is not None:
            self.told = response.assignment
            if flat(self.owned) <= flat(self.told):
                self.revoke()

    def revoke(self):
        self.owned = self.told

    def topics(self):
        return {*self.fields["topic_names"], *(("cal", "cat") if self.fields["regex"] else ())}


def members_of(shard):
    described = shard.describe_consumer_group("g")
    return {} if described is None else {member.member_id: member for member in described.members}


def exchange(rng, group, consumer):
    """Send a heartbeat. Its commit may fail, and its response may be lost."""
    waiting, fate = consumer.send(group), rng.random()
    if fate < 0.1:
        group.fail_round()
    group.commit()
    if fate > 0.25:
        consumer.receive(waiting.outcome)


def step(rng, group, consumers, number):
    consumer = rng.choice(consumers) if consumers else None
    match rng.choice(["beat"] * 8 + ["revoke"] * 3 + ["join", "join", "leave", "subscribe", "topic", "wait", "crash"]):
        case "join" if len(consumers) < 6:
            consumers.append(Consumer(f"m{number}", rng.choice((None, "i", "j")), rng.choice((None, *ASSIGNORS))))
            consumers[-1].subscribe(rng)
        case "beat" if consumer:
            exchange(rng, group, consumer)
        case "revoke" if consumer:
            consumer.revoke()
        case "leave" if consumer:
            consumers.remove(consumer)
            instance_id = consumer.fields["instance_id"]
            if rng.random() < 0.7:  # otherwise it dies silently
                group.send(consumer.member_id, -2 if instance_id else -1, instance_id=instance_id)
        case "subscribe" if consumer:
            consumer.subscribe(rng)
        case "topic":
            name = rng.choice(NAMES)
            size = group.topics.shapes[name].partition_count if name in group.topics.shapes else 0
            group.topics.put(name, rng.choice((0, size + 1, size + 3)))
        case "wait":
            group.advance(rng.choice((1_000, 20_000)))
        case "crash":
            group.crash()
    group.commit()


@pytest.mark.sample(8)
@pytest.mark.parametrize("seed", range(20))
def test_partition_never_has_two_owners_and_the_group_converges(seed):
    rng, group, consumers = random.Random(seed), ConsumerRuntime(commits_at_once=False), []
    for number in range(200):
        step(rng, group, consumers, number)
        members = members_of(group.shard)
        stored = {
            name: flat(each.assignment.assigned) | flat(each.assignment.revoking) for name, each in members.items()
        }
        assert max(Counter(slot for slots in stored.values() for slot in slots).values(), default=1) == 1
        for consumer in consumers:  # a removed member is a zombie, whose commits are rejected
            assert consumer.member_id not in members or flat(consumer.owned) <= stored[consumer.member_id]

    live = [(record.encode_key(), record.encode_value()) for record in group.shard.live_records()]
    rng.shuffle(live)
    for log in (group.log, live, group.log[rng.randrange(len(group.log)) :] + live):
        assert members_of(group.replayed(log)) == members_of(group.shard)

    for _ in range(12):
        group.advance(10_000)
        for consumer in consumers:
            waiting = consumer.send(group)
            group.commit()
            consumer.receive(waiting.outcome)
            consumer.revoke()
    joined = [consumer for consumer in consumers if consumer.epoch]
    assert {consumer.member_id for consumer in joined} == members_of(group.shard).keys()
    assert group.described().state == ("Stable" if joined else "Empty")
    shapes = [group.topics.find(name) for name in set().union(*(consumer.topics() for consumer in joined))]
    wanted = [(shape.topic_id, index) for shape in shapes if shape for index in range(shape.partition_count)]
    assert sorted(slot for consumer in joined for slot in flat(consumer.owned)) == sorted(wanted)


def topics_of(sizes):
    return {f"t{index}": TopicShape(UUID(int=index + 1), size) for index, size in enumerate(sizes)}


def pools(subscribers, topics):
    return pools_of(subscribers, topics, rank=lambda member_id: (True, member_id))


@pytest.mark.parametrize("seed", range(30))
def test_uniform_assignor_balances_alike_members_with_the_fewest_moves(seed):
    rng, previous = random.Random(seed), {}
    topics = topics_of(rng.randint(1, 9) for _ in range(3))
    total = sum(shape.partition_count for shape in topics.values())
    for _ in range(6):
        member_ids = rng.sample("abcdefgh", rng.randint(1, 8))
        target = assign_uniform(pools([Subscribers(member_ids, topics)], topics), previous)

        before, after = ({name: flat(each.get(name, {})) for name in member_ids} for each in (previous, target))
        size, extra = divmod(total, len(member_ids))
        assert sorted(map(len, after.values())) == [size] * (len(member_ids) - extra) + [size + 1] * extra
        held = [len(slots) for slots in before.values()]
        most_kept = sum(min(count, size) for count in held) + min(extra, sum(count > size for count in held))
        assert sum(len(before[name] & after[name]) for name in member_ids) == most_kept
        previous = target


@pytest.mark.parametrize("seed", range(30))
def test_uniform_assignor_leaves_no_move_that_improves_a_mixed_group(seed):
    rng = random.Random(seed)
    topics = topics_of(rng.randint(1, 12) for _ in range(5))
    subscribers = [Subscribers([name], rng.sample(list(topics), rng.randint(1, 5))) for name in "abcdef"]
    target = assign_uniform(pools(subscribers, topics), {})

    loads = {name: len(flat(target.get(name, {}))) for name in "abcdef"}
    for name, (topic_id, size) in topics.items():
        readers = [member_id for (member_id,), names in subscribers if name in names]
        owners = [member_id for member_id, partitions in target.items() for _ in partitions.get(topic_id, ())]
        assert len(owners) == (size if readers else 0)
        assert all(owner in readers and loads[owner] <= min(map(loads.get, readers)) + 1 for owner in owners)
    assert assign_uniform(pools(subscribers, topics), target) == target


def test_range_assignor_gives_a_member_the_same_indexes_of_each_topic():
    topics = topics_of([5, 5])
    target = assign_range(pools([Subscribers(["b", "a"], topics)], topics), {})

    assert {name: list(each.values()) for name, each in target.items()} == {"a": [{0, 1, 2}] * 2, "b": [{3, 4}] * 2}


@pytest.mark.parametrize("assignor", ASSIGNORS)
def test_assignment_work_grows_linearly_with_members_and_topics(assignor):
    def lines_run(size):
        topics, lines = topics_of([4] * size), 0
        member_ids = [f"m{index}" for index in range(size)]
        previous = ASSIGNORS[assignor](pools([Subscribers(member_ids[1:], topics)], topics), {})

        def count(*_):
            nonlocal lines
            lines += 1
            return count

        tracer = sys.gettrace()
        sys.settrace(count)
        try:
            ASSIGNORS[assignor](pools([Subscribers(member_ids, topics)], topics), previous)
        finally:
            sys.settrace(tracer)
        return lines

    assert lines_run(400) < 11 * lines_run(40)
