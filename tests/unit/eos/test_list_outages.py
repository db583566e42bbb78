"""The lengths of a batch handler's lists against models of a service, in simulated time."""

from itertools import count

import pytest

from exactlog.eos.blocks import retry_pause_s
from exactlog.eos.processing.lists.list_outages import ListOutages

FULL = 1_000


def successes(accepts, *, seconds=600, partitions=1, workers=1, shortens=True):
    """Return the time and the length of each list that succeeds. Every partition has an endless backlog."""
    outages = [ListOutages(FULL) for _ in range(workers)]
    due = {("orders", index): index / 1_000 for index in range(partitions)}
    pauses = {key: count(1) for key in due}
    lists = []
    while (now := due[key := min(due, key=due.get)]) < seconds:
        own = outages[key[1] % workers]
        length = own.limit(key) if shortens else FULL
        if accepts(now, length):
            own.note_success(key, length)
            lists.append((now, length))
            due[key], pauses[key] = now + 0.05, count(1)
        else:
            own.note_outage(key, length)
            due[key] = now + retry_pause_s(next(pauses[key]))
    return lists


def one_request_in(interval_s):
    def accepts(now, _length):
        if is_free := not times or now >= times[-1] + interval_s:
            times.append(now)
        return is_free

    times = []
    return accepts


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("length_max", [1, 30, 300, 999])
def test_lists_stay_near_the_longest_that_succeeds(length_max, partitions):
    def accepts(_now, length):
        calls.append(length)
        return length <= length_max

    calls = []
    lists = successes(accepts, seconds=120, partitions=partitions)
    assert all(2 * length > length_max for _, length in lists[-100:])
    assert len(lists) > 0.9 * len(calls)


@pytest.mark.parametrize(("partitions", "workers"), [(1, 1), (8, 1), (32, 1), (2, 2), (4, 4), (8, 8), (12, 3)])
def test_rate_limit_keeps_half_of_the_rate_of_full_lists(partitions, workers):
    def total(**options):
        lists = successes(one_request_in(1), partitions=partitions, workers=workers, **options)
        return sum(length for _, length in lists)

    assert total() >= 0.5 * total(shortens=False)


def test_lists_have_their_full_length_right_after_a_long_outage():
    lists = successes(lambda now, _: now > 100, seconds=110)
    assert {length for _, length in lists[1:]} == {FULL}


def test_lists_grow_again_when_the_service_gets_faster():
    lists = successes(lambda now, length: length <= 30 or now > 60, seconds=90)
    assert lists[-1][1] == FULL
