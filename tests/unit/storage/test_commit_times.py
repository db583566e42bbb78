"""The times of group commits survive restarts and failovers, and never decrease."""

import asyncio
import time
from contextlib import ExitStack, closing

import pytest

from exactlog.client import NewRecord, connect
from exactlog.core.deltalog.commit_times import resolve_times
from exactlog.core.deltalog.commit_times_format import FILE_HEADER, StoredTimes, decode_times, encode_times_record
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.source_factory import open_source
from exactlog.storage.engines.commit_times_file import ROWS_BETWEEN_REWRITES, CommitTimesFile, read_commit_times
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.testing import Cluster
from exactlog.testing.faults import armed
from tests.support.held_timers import hold_publications
from tests.support.time_travel import MODES, START_MS, SetClock, broker_on, values_at
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.same_on_either


async def send(server, topic, value, partition=0):
    async with connect(f"kafka://{server.bootstrap_servers}") as client:
        await client.produce(topic, [NewRecord(value, timestamp_ms=1)], partition=partition)


@pytest.mark.parametrize(
    ("recorded", "resolved"),
    [
        ([(4, 6, 20), (0, 4, 10)], [(2, 4, 10), (4, 6, 20)]),
        ([(2, 4, 10), (4, 12, 10)], [(2, 9, 10)]),
        ([(2, 8, 10), (8, 9, 11), (4, 6, 20)], [(2, 4, 10), (4, 6, 20)]),
        ([(3, 4, 10), (6, 7, 20)], [(2, 4, 10), (4, 7, 20)]),
    ],
    ids=["carried over", "same time", "offsets used again", "lost rows"],
)
def test_recorded_ranges_become_consecutive(recorded, resolved):
    assert resolve_times(recorded, 2, 9) == resolved


def test_torn_record_ends_the_file():
    intact = FILE_HEADER + encode_times_record(5, [("a", "id", (0, 1, 5))])
    torn = encode_times_record(6, [("a", "id", (1, 2, 6))])
    for size in range(len(torn)):
        assert decode_times(intact + torn[:size] + bytes(9)) == StoredTimes(5, [("a", "id", (0, 1, 5))], len(intact))


def test_full_file_keeps_only_the_rows_without_a_version(tmp_path):
    file = CommitTimesFile(OsFilesystem(), str(tmp_path), StoredTimes())
    file.published_end = lambda _directory, _topic_id: ROWS_BETWEEN_REWRITES - 1
    rows = [("a", "id", (number, number + 1, number)) for number in range(ROWS_BETWEEN_REWRITES + 1)]
    for number, row in enumerate(rows):
        file.append(number, [row])

    assert read_commit_times(OsFilesystem(), str(tmp_path)).rows == rows[-2:]


@pytest.mark.sample(2)
@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("mode", MODES)
async def test_write_after_a_restart_is_not_older_than_one_to_another_topic(tmp_path, mode, end):
    clock = SetClock()
    with broker_on(clock, tmp_path, MODES[mode]) as broker:
        broker.create_topic("first")
        broker.create_topic("second")
        clock.time_ms = START_MS + 100
        await send(broker, "first", b"a")
        getattr(broker, end)()
        clock.time_ms = START_MS
        broker.start()
        broker.restart()  # The commit journal is deleted by now.
        await send(broker, "second", b"b")

    assert values_at(tmp_path, "second", START_MS + 99) == []
    assert values_at(tmp_path, "second", START_MS + 100) == [b"b"]


@pytest.mark.parametrize("route", ["bootstrap", "path"])
async def test_commit_span_is_the_millisecond_of_the_group_commit(tmp_path, route):
    def spans():
        options = {route: broker.bootstrap_servers if route == "bootstrap" else str(tmp_path)}
        with closing(open_source(parse_read_options(options))) as source:
            return [source.commit_spans(TopicPartition("orders", index), [0, 1]) for index in (0, 1)]

    clock = SetClock()
    with broker_on(clock, tmp_path, MODES["journal"]) as broker:
        broker.create_topic("orders", partitions=2)
        for partition in (0, 1, 1, 0):
            clock.time_ms += 1
            await send(broker, "orders", b"value", partition)
        expected = [[(START_MS + step - 1, START_MS + step) for step in steps] for steps in ((1, 4), (2, 3))]

        assert spans() == expected
        broker.restart()
        assert spans() == expected


@pytest.mark.slow
async def test_new_leader_keeps_the_times_of_records_without_a_version(monkeypatch):
    with Cluster() as cluster:
        async with connect(f"kafka://{cluster.bootstrap_servers}") as client:
            await client.create_topic("orders", partitions=1)
        cluster.wait_in_sync()
        times = []
        with monkeypatch.context() as patch:
            hold_publications(patch)
            for value in (b"a", b"b"):
                await send(cluster, "orders", value)
                times.append(time.time_ns() // 10**6)
                await asyncio.sleep(0.002)
            old = cluster.leader
            cluster.kill(old)
        await send(cluster, "orders", b"c")

        for member in (old, cluster.leader):
            found = [values_at(cluster.data_dir(member), "orders", time_ms) for time_ms in times]
            assert found == [[b"a"], [b"a", b"b"]]


@pytest.mark.parametrize("is_marker_lost", [False, True])
async def test_read_as_of_a_time_omits_what_committed_a_millisecond_later(tmp_path, is_marker_lost):
    clock = SetClock()
    topics = ("debits", "credits")

    def check():
        for topic in topics:
            found = [values_at(tmp_path, topic, START_MS + elapsed_ms) for elapsed_ms in (10, 11, 19, 20)]
            assert found == [[], [b"plain"], [b"plain"], [b"transfer", b"plain"]]

    with broker_on(clock, tmp_path, MODES["none"]) as broker, ExitStack() as faults:
        for topic in topics:
            broker.create_topic(topic)
        async with (
            connect(f"kafka://{broker.bootstrap_servers}") as client,
            client.transactional_producer("a") as payer,
        ):
            await payer.begin()
            for writer, value, elapsed_ms in ((payer, b"transfer", 10), (client, b"plain", 11)):
                clock.time_ms = START_MS + elapsed_ms
                for topic in topics:
                    await writer.produce(topic, [NewRecord(value, timestamp_ms=1)], partition=0)
            clock.time_ms = START_MS + 20
            if is_marker_lost:  # Only the coordinator's log then has the time of the outcome.
                fault = faults.enter_context(armed("txn.marker.after_some", OSError("injected")))
                faults.enter_context(armed("txn.marker.before", OSError("injected"), at=3))
            await payer.commit()
            await async_wait_until(lambda: not is_marker_lost or fault.has_fired)
        broker.kill()
        faults.close()
        check()
        clock.time_ms = START_MS + 30
        broker.start()
        for topic in topics:
            await send(broker, topic, b"later")
    check()
