"""A delayed fetch completes once, fails only its own connection, and is cancelled when its client disconnects."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

from exactlog.broker.handling.delayed_fetch import DelayedFetch
from exactlog.broker.request_context import RequestContext, abandon_requests
from exactlog.broker.state.idle_partitions import IdlePartitions, Watched
from exactlog.broker.timers import Timers
from exactlog.core.model.errors import DamageError
from exactlog.core.protocol.headers import RequestHeader
from tests.support.partitions import ManualClock

NEVER_MS = 3_600_000


class FakePartition:
    """A partition with ten bytes per offset."""

    def __init__(self):
        self.committed = self  # the fetch watches and measures `committed`
        self.size_bytes = 0
        self.last_stable_offset = 0
        self.failure = None
        self.damage = None
        self.watchers = []

    def bytes_between(self, start_offset, end_offset):
        if self.damage is not None:
            raise self.damage
        return 10 * (end_offset - start_offset)

    def watch(self, callback):
        self.watchers.append(callback)

    def unwatch(self, callback):
        if callback in self.watchers:
            self.watchers.remove(callback)

    def grow(self, size):
        self.size_bytes += size
        self.notify()

    def decide(self, stable_offset):
        self.last_stable_offset = stable_offset
        self.notify()

    def notify(self):
        for callback in list(self.watchers):
            callback()


class FakeConnection:
    def __init__(self):
        self.session = None
        self.is_closing = False
        self.peer = "a peer"

    def close(self, reason):
        self.is_closing = True
        self.reason = reason


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture
async def timers(clock):
    timers = Timers(asyncio.get_running_loop(), clock)
    yield timers
    timers.stop()


@pytest.fixture
def context_of(timers):
    """Return a factory for request contexts on a connection. No real response is sent."""

    def context_of(connection):
        return RequestContext(SimpleNamespace(timers=timers), 12, RequestHeader(1, 12, 1), connection, None, None)

    return context_of


@pytest.fixture
def connection():
    return FakeConnection()


@pytest.fixture
def start(connection, context_of):
    """Return a function that starts a fetch for 100 bytes and returns a list with one entry per completion."""

    def start(*partitions, wait_ms=NEVER_MS, then=None, is_committed_only=False, offset=0, bytes_wanted=100, idle=None):
        went_off = []
        DelayedFetch(
            [Watched(partition, offset, partition.size_bytes) for partition in partitions],
            idle=idle,
            bytes_wanted=bytes_wanted,
            wait_ms=wait_ms,
            is_committed_only=is_committed_only,
            then=then or (lambda: went_off.append(sum(partition.committed.size_bytes for partition in partitions))),
            context=context_of(connection),
        )
        return went_off

    return start


async def test_fetch_completes_once_its_partitions_have_enough_bytes_in_total(start):
    one, two = FakePartition(), FakePartition()
    one.size_bytes = 5_000
    went_off = start(one, two)

    one.grow(60)
    assert went_off == []
    two.grow(40)
    two.grow(1_000)

    assert went_off == [5_100]
    assert one.watchers == two.watchers == []


async def test_fetch_completes_when_a_partition_fails(start):
    one, two = FakePartition(), FakePartition()
    went_off = start(one, two)

    two.failure = "the disk is gone"
    two.grow(0)

    assert went_off == [0]


async def test_fetch_times_out_by_the_broker_clock(start, clock, timers):
    partition = FakePartition()
    went_off = start(partition, wait_ms=NEVER_MS)

    clock.time_ms += NEVER_MS - 1
    timers.fire_due()
    assert went_off == []

    clock.time_ms += 1
    timers.fire_due()
    assert went_off == [0]
    assert partition.watchers == []


async def test_fetch_is_cancelled_with_its_connection(start, connection):
    partition = FakePartition()
    went_off = start(partition)

    abandon_requests(connection)

    assert partition.watchers == []
    assert connection.session == {}
    partition.grow(1_000)
    assert went_off == []


async def test_completed_fetch_leaves_no_state_on_its_connection(start, connection):
    partition = FakePartition()
    for _ in range(3):
        start(partition)

    partition.grow(100)

    assert connection.session == {}


async def test_fetch_does_not_read_for_a_closing_connection(start, connection):
    partition = FakePartition()
    went_off = start(partition)

    connection.is_closing = True
    partition.grow(100)

    assert went_off == []


async def test_failing_fetch_closes_its_connection_and_other_fetches_complete(start, connection, context_of, caplog):
    partition = FakePartition()

    def fail():
        raise ValueError("a bug")

    start(partition, then=fail)
    other_connection_went_off = []
    DelayedFetch(
        [Watched(partition, 0, 0)],
        bytes_wanted=1,
        wait_ms=NEVER_MS,
        is_committed_only=False,
        then=lambda: other_connection_went_off.append(True),
        context=context_of(FakeConnection()),
    )

    with caplog.at_level(logging.ERROR):
        partition.grow(100)

    assert connection.reason == "handler-error"
    assert other_connection_went_off == [True]
    assert "a bug" in caplog.text


async def test_fetch_does_not_wait_on_an_already_closed_connection(connection, start):
    connection.is_closing = True
    partition = FakePartition()

    start(partition)

    assert partition.watchers == []
    assert connection.session is None


def resting(*partitions):
    idle = IdlePartitions(range(len(partitions)))
    for key, partition in enumerate(partitions):
        idle.rest(key, Watched(partition, 0, partition.size_bytes))
    return idle


async def test_fetch_counts_every_change_of_its_sessions_idle_partitions(start):
    one, two, three = FakePartition(), FakePartition(), FakePartition()
    idle = resting(one, two, three)
    went_off = start(idle=idle)

    one.grow(30)
    two.grow(30)
    assert went_off == []
    one.grow(40)

    assert len(went_off) == 1
    assert idle.active == {0, 1}
    assert one.watchers == two.watchers == []


async def test_fetch_still_wakes_after_its_session_was_evicted(start):
    one, two = FakePartition(), FakePartition()
    idle = resting(one, two)
    went_off = start(idle=idle)

    idle.close()
    assert went_off == []
    one.grow(100)

    assert len(went_off) == 1
    assert one.watchers == two.watchers == []


# --- read_committed -----------------------------------------------------------------------------------------------


@pytest.fixture
def start_stable(start):
    """Return a function that starts a read_committed fetch for 100 stable bytes after an offset."""
    return lambda *partitions, **fields: start(*partitions, is_committed_only=True, **fields)


async def test_read_committed_fetch_waits_for_stable_bytes(start_stable):
    partition = FakePartition()
    went_off = start_stable(partition)

    partition.grow(5_000)
    assert went_off == []
    partition.decide(9)
    assert went_off == []
    partition.decide(10)

    assert went_off == [5_000]


async def test_stable_bytes_are_summed_over_all_partitions(start_stable):
    one, two = FakePartition(), FakePartition()
    went_off = start_stable(one, two)

    one.decide(6)
    assert went_off == []
    two.decide(4)

    assert len(went_off) == 1
    assert one.watchers == two.watchers == []


@pytest.mark.parametrize("bytes_wanted", [1, 10])
async def test_stable_bytes_below_the_fetch_offset_do_not_count(start_stable, bytes_wanted):
    partition = FakePartition()
    went_off = start_stable(partition, offset=7, bytes_wanted=bytes_wanted)

    partition.decide(7)
    assert went_off == []
    partition.decide(8)

    assert len(went_off) == 1


@pytest.mark.parametrize("damage", [DamageError("for a test"), OSError("for a test")])
async def test_fetch_completes_if_counting_bytes_fails(start_stable, damage):
    partition = FakePartition()
    partition.damage = damage
    went_off = start_stable(partition)

    partition.decide(1)

    assert len(went_off) == 1
