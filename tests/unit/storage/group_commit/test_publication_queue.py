"""Publications follow a budget for the whole broker, in turn, and no partition waits without limit."""

from exactlog.storage.group_commit.publication_queue import WAIT_S_MAX, PublicationQueue


def queue_of(count, *, versions_per_second):
    queue = PublicationQueue(versions_per_second)
    for partition in range(count):
        queue.add(partition, now_s=0)
    return queue


def publish(queue, now_s):
    published = []
    while (partition := queue.take(now_s=now_s)) is not None:
        queue.charge()
        published.append(partition)
    return published


def test_busy_partitions_take_turns_within_the_budget():
    queue = queue_of(12, versions_per_second=8)

    turns = []
    for now_s in (0, 0.25, 0.5, 0.75):
        turns.append(publish(queue, now_s))
        for partition in range(12):
            queue.add(partition, now_s=now_s)

    assert turns == [list(range(8)), [8, 9], [10, 11], [0, 1]]


def test_partitions_that_waited_too_long_exceed_the_budget():
    queue = queue_of(100, versions_per_second=1)

    assert publish(queue, WAIT_S_MAX - 1) == [0]
    assert publish(queue, WAIT_S_MAX) == list(range(1, 100))


def test_hurry_exempts_only_the_partitions_that_are_waiting():
    queue = queue_of(3, versions_per_second=1)
    queue.hurry(now_s=0)
    queue.add("later", now_s=0.1)

    assert publish(queue, 0.2) == [0, 1, 2]
    assert "later" in queue
