"""The server-side assignors of the consumer protocol (KIP-848). They compute a group's target assignment.

Both work on *pools*. A pool holds all topics that have the same subscribers, so a group whose members subscribe alike
has one pool. The work grows with members plus partitions, and not with their product.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

type Partitions = Mapping[UUID, frozenset[int]]
"""Partition indexes by topic id. No set is empty."""

_BALANCING_STEPS_MAX: Final = 100_000  # subscribers of pools visited, after which no further pass begins


class TopicShape(NamedTuple):
    """A topic that exists."""

    topic_id: UUID
    partition_count: int


class Subscribers(NamedTuple):
    """Members that subscribe to the same topics."""

    member_ids: Sequence[str]
    topics: Iterable[str]


class Pool(NamedTuple):
    """Topics that have the same subscribers."""

    member_ids: list[str]
    topics: list[TopicShape]


type Assignor = Callable[[Sequence[Pool], Mapping[str, Partitions]], Mapping[str, Partitions]]
"""Maps the pools and the previous target to the new target. A member without partitions may be omitted."""


def pools_of(
    subscribers: Sequence[Subscribers], topics: Mapping[str, TopicShape], *, rank: Callable[[str], tuple[bool, str]]
) -> list[Pool]:
    """Group the existing topics by their subscribers. Members are sorted by `rank`, and topics by name."""
    readers: defaultdict[str, list[int]] = defaultdict(list)
    for index, alike in enumerate(subscribers):
        for name in alike.topics:
            readers[name].append(index)
    pooled: defaultdict[tuple[int, ...], list[TopicShape]] = defaultdict(list)
    for name in sorted(readers.keys() & topics.keys()):
        pooled[tuple(readers[name])].append(topics[name])
    ranked = sorted((member_id for alike in subscribers for member_id in alike.member_ids), key=rank)
    position = {member_id: index for index, member_id in enumerate(ranked)}.__getitem__
    return [
        Pool(sorted([member for index in indexes for member in subscribers[index].member_ids], key=position), shapes)
        for indexes, shapes in pooled.items()
    ]


def assign_range(pools: Sequence[Pool], _previous: Mapping[str, Partitions]) -> Mapping[str, Partitions]:
    """Split each topic into consecutive ranges, so that a member gets the same indexes of equally sized topics."""
    target: defaultdict[str, dict[UUID, frozenset[int]]] = defaultdict(dict)
    for member_ids, topics in pools:
        for topic_id, partition_count in topics:
            size, extra = divmod(partition_count, len(member_ids))
            start = 0
            for index, member_id in enumerate(member_ids[:partition_count]):
                end = start + size + (index < extra)
                target[member_id][topic_id] = frozenset(range(start, end))
                start = end
    return dict(target)


def assign_uniform(pools: Sequence[Pool], previous: Mapping[str, Partitions]) -> Mapping[str, Partitions]:
    """Give all members about the same number of partitions, and move as few as possible.

    It first decides how many partitions each member gets from each pool, and then which ones. With one pool, the counts
    differ by at most one and the number of moves is minimal.
    """
    pools = sorted(pools, key=lambda pool: len(pool.member_ids))  # the pools with the least choice go first
    held = _held(pools, previous)
    counts = _balance(pools, [{member_id: len(kept) for member_id, kept in of_pool.items()} for of_pool in held])
    target: defaultdict[str, dict[UUID, frozenset[int]]] = defaultdict(dict)
    for pool, of_pool, quotas in zip(pools, held, counts, strict=True):
        for member_id, slots in _fill(pool, of_pool, quotas).items():
            by_topic: defaultdict[int, list[int]] = defaultdict(list)
            for partition, topic in slots:
                by_topic[topic].append(partition)
            for topic, partitions in by_topic.items():
                target[member_id][pool.topics[topic].topic_id] = frozenset(partitions)
    return dict(target)


type _Slot = tuple[int, int]
"""A partition index, and the position of its topic in a pool."""


def _held(pools: Sequence[Pool], previous: Mapping[str, Partitions]) -> list[dict[str, list[_Slot]]]:
    """Return, for each pool, the previous partitions of the members that still subscribe to it."""
    held: list[dict[str, list[_Slot]]] = [{} for _ in pools]
    found = {}
    for pool, of_pool in zip(pools, held, strict=True):
        member_ids = set(pool.member_ids)
        for position, topic in enumerate(pool.topics):
            found[topic.topic_id] = of_pool, member_ids, position
    for member_id, partitions in previous.items():
        for topic_id, indexes in partitions.items():
            entry = found.get(topic_id)
            if entry is not None and member_id in entry[1]:
                entry[0].setdefault(member_id, []).extend([(index, entry[2]) for index in indexes])
    return held


def _balance(pools: Sequence[Pool], counts: list[dict[str, int]]) -> list[dict[str, int]]:
    """Level one pool at a time, given the members' loads from the others, until no count changes."""
    loads = {member_id: 0 for pool in pools for member_id in pool.member_ids}
    for of_pool in counts:
        for member_id, count in of_pool.items():
            loads[member_id] += count
    steps, has_changed = 0, True
    while has_changed and steps < _BALANCING_STEPS_MAX:
        has_changed = False
        for index, pool in enumerate(pools):
            before = counts[index]
            for member_id, count in before.items():
                loads[member_id] -= count
            counts[index] = _level(pool, loads, before)
            for member_id, count in counts[index].items():
                loads[member_id] += count
            has_changed |= len(pools) > 1 and counts[index] != before
            steps += len(pool.member_ids)
    return counts


def _level(pool: Pool, loads: Mapping[str, int], before: Mapping[str, int]) -> dict[str, int]:
    """Share out a pool's partitions so that the least loaded members rise to a common level (water-filling)."""
    total = sum(topic.partition_count for topic in pool.topics)
    receivers: list[str] = []
    for member_id in sorted(pool.member_ids, key=loads.__getitem__):
        if loads[member_id] * len(receivers) > total:
            break
        receivers.append(member_id)
        total += loads[member_id]
    level, extra = divmod(total, len(receivers))
    # The remainder goes first to members that are above the level already, because that saves a move.
    above = [member_id for member_id in before if loads[member_id] <= level < loads[member_id] + before[member_id]]
    favored = set(list(dict.fromkeys(above + receivers))[:extra])
    return {
        member_id: count for member_id in receivers if (count := level - loads[member_id] + (member_id in favored)) > 0
    }


def _fill(pool: Pool, held: Mapping[str, list[_Slot]], quotas: Mapping[str, int]) -> dict[str, list[_Slot]]:
    """Let members keep partitions up to their quotas, and deal out the rest in turn, which spreads each topic."""
    kept = {member_id: sorted(held.get(member_id, ()))[:quota] for member_id, quota in quotas.items()}
    taken = {slot for slots in kept.values() for slot in slots}
    needy = deque(member_id for member_id, slots in kept.items() if len(slots) < quotas[member_id])
    for position, topic in enumerate(pool.topics):
        for partition in range(topic.partition_count):
            if (slot := (partition, position)) not in taken:
                member_id = needy.popleft()
                kept[member_id].append(slot)
                if len(kept[member_id]) < quotas[member_id]:
                    needy.append(member_id)
    return kept


ASSIGNORS: Final[Mapping[str, Assignor]] = {"uniform": assign_uniform, "range": assign_range}
