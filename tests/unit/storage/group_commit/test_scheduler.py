"""The commit scheduler on a real event loop: ordering, publication, backpressure and failures."""

import asyncio
import threading
from concurrent.futures import Future

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.metrics import Registry
from exactlog.core.model.topic_name import CONSUMER_OFFSETS, TRANSACTION_STATE
from exactlog.storage.engines.port import SyncFailed, WriteFailed
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.group_commit import scheduler as commit_scheduler
from exactlog.storage.group_commit import writer as round_writer
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.settings import FlushMode
from exactlog.testing.fs.failing_filesystem import FailingFilesystem
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.held_timers import hold_deferred_writes
from tests.support.partitions import Ask, DataDirectory, ManualClock, batch_of, batches_of, decode_header, values_of

PATIENCE_S = 20


class GatedEngine:
    """An engine whose rounds a test can hold, and whose outcomes it can choose."""

    is_atomic_across_partitions = False

    def __init__(self, engine):
        self._engine = engine
        self._may_end = threading.Semaphore(0)
        self._begun = threading.Semaphore(0)
        self.is_gated = False
        self.running = 0
        self.rounds = []
        self.ran_on_loop = []
        self.outcome_of = lambda write: None

    def take_sync_seconds(self):
        return self._engine.take_sync_seconds()

    def commit(self, writes):
        assert self.running == 0, "two rounds at a time"
        self.running += 1
        self.rounds.append([write.name for write in writes])
        self.ran_on_loop.append(threading.current_thread().name != "exactlog-round")
        if self.is_gated:
            self._begun.release()
            assert self._may_end.acquire(timeout=PATIENCE_S)
        stored = self._engine.commit([write for write in writes if self.outcome_of(write) is None])
        outcomes = [self.outcome_of(write) or stored.pop(0) for write in writes]
        self.running -= 1
        return outcomes

    async def begun(self):
        assert await asyncio.to_thread(self._begun.acquire, timeout=PATIENCE_S)

    def let_end(self):
        self._may_end.release()


class Served:
    """Partitions with a commit scheduler on the running loop."""

    def __init__(self, filesystem, flush_mode, **options):
        self.failed_syncs = []
        self.metrics = Registry()
        self.disk = DataDirectory(filesystem, flush_mode=flush_mode)
        self.engine = GatedEngine(self.disk.engine)
        self.scheduler = CommitScheduler(
            self.engine,
            flush_mode=flush_mode,
            publishes_in_round=flush_mode is FlushMode.COMMIT,
            loop=asyncio.get_running_loop(),
            clock=ManualClock(),
            metrics=self.metrics,
            on_sync_failed=self.failed_syncs.append,
            **options,
        )
        self.disk.store._mark_dirty = self.scheduler.mark_dirty

    def make(self, name="orders"):
        return self.disk.make(TopicPartition(name, 0))

    def append(self, partition, batch):
        ask = Ask(partition.append(decode_header(batch), memoryview(batch), now_ms=0))
        partition.when_committed(ask.tell)
        return ask

    def close(self):
        self.engine.let_end()
        self.scheduler.stop()
        self.disk.close()


@pytest.fixture
async def serve():
    """Return a factory for `Served` objects, which are closed after the test."""
    made = []

    def make(flush_mode=FlushMode.COMMIT, filesystem=None, **options):
        made.append(Served(MemoryFilesystem() if filesystem is None else filesystem, flush_mode, **options))
        return made[-1]

    yield make
    for served in made:
        served.close()


async def until(condition):
    """Run the loop until the condition holds. The test's timeout is the only limit."""
    while not condition():  # noqa: ASYNC110  polling runs the loop under test
        await asyncio.sleep(0)


async def some_turns():
    for _ in range(5):
        await asyncio.sleep(0)


# --- syncing on the event loop -----------------------------------------------------------------------------------


@pytest.fixture
def write_seconds(monkeypatch):
    """A list whose only item is the time that each write appears to take."""
    seconds, now = [0.0], [0.0]

    def perf_counter():
        now[0] += seconds[0]
        return now[0]

    monkeypatch.setattr(round_writer, "perf_counter", perf_counter)
    return seconds


async def runs_on_loop(served, partition, *values):
    """Append each value in its own socket read, wait for the commit, and return whether the loop wrote the round."""
    asks = []
    for reader, value in enumerate(values):
        served.scheduler.hold()
        asks.append(served.append(partition, batch_of(value)))
        served.scheduler.release(reader)
    await until(lambda: all(ask.offset is not None for ask in asks) and served.scheduler._writer._thread.is_idle)
    return served.engine.ran_on_loop[-1]


@pytest.mark.usefixtures("write_seconds")
@pytest.mark.parametrize(
    ("is_allowed", "values", "expected"),
    [
        (True, [b"lone"], True),
        (False, [b"lone"], False),
        (True, [b"two", b"clients"], False),
        (True, [bytes(commit_scheduler.SYNCED_ON_LOOP_BYTES_MAX)], False),
    ],
    ids=["lone", "not-allowed", "burst", "large"],
)
async def test_only_a_small_round_of_a_lone_client_syncs_on_the_loop(serve, is_allowed, values, expected):
    served = serve(may_sync_on_loop=is_allowed)
    partition = served.make()

    assert await runs_on_loop(served, partition, *values) is expected
    assert values_of(partition) == values


async def test_slow_sync_moves_rounds_to_the_thread_until_the_disk_is_quick_again(serve, write_seconds):
    served = serve(may_sync_on_loop=True)
    partition = served.make()
    write_seconds[0] = 0.1
    assert await runs_on_loop(served, partition, b"stalls")

    write_seconds[0] = 0.0
    assert [await runs_on_loop(served, partition, b"quick") for _ in range(16)] == [False] * 14 + [True] * 2


@pytest.mark.usefixtures("write_seconds")
async def test_round_of_a_lone_client_waits_for_work_on_the_thread(serve):
    served = serve(may_sync_on_loop=True)
    partition, may_end = served.make(), threading.Event()
    work = asyncio.ensure_future(served.scheduler.between_rounds(lambda: may_end.wait(PATIENCE_S)))
    await some_turns()
    ask = served.append(partition, batch_of(b"a"))
    await some_turns()
    assert served.engine.rounds == []

    may_end.set()
    await work
    await until(lambda: ask.offset == 0)


@pytest.mark.usefixtures("write_seconds")
async def test_failed_sync_on_the_loop_acknowledges_nothing(serve):
    served = serve(may_sync_on_loop=True)
    served.engine.outcome_of = lambda write: SyncFailed("lost")
    ask = served.append(served.make(), batch_of(b"a"))
    await until(lambda: served.failed_syncs)

    assert (served.engine.ran_on_loop, served.failed_syncs, ask.offset) == ([True], ["lost"], None)


# --- one round at a time -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("flush_mode", FlushMode)
async def test_append_is_committed_and_published(serve, flush_mode):
    served = serve(flush_mode)
    orders, others = served.make(), served.make("others")
    asks = [served.append(partition, batch) for partition in (orders, others) for batch in batches_of(3)]
    await served.scheduler.flush()

    assert [ask.offset for ask in asks] == [0, 1, 2, 0, 1, 2]
    assert orders.table.version == others.table.version == 1
    assert served.metrics.snapshot()["exactlog_delta_commits_total"] == 2


@pytest.mark.parametrize("flush_mode", FlushMode)
async def test_gather_callback_can_request_another_round_when_nothing_was_written(serve, flush_mode):
    served = serve(flush_mode)
    gathered = []

    def gather():
        gathered.append(len(gathered))
        if len(gathered) < 3:
            served.scheduler.before_next_round(gather)

    served.scheduler.before_next_round(gather)
    await some_turns()
    assert gathered == [0, 1, 2]


@pytest.mark.parametrize("flush_mode", FlushMode)
async def test_deferred_write_joins_the_next_round(serve, monkeypatch, flush_mode):
    hold_deferred_writes(monkeypatch)
    served = serve(flush_mode)
    partition = served.make()
    asks = []
    served.scheduler.with_next_round(lambda: asks.append(served.append(partition, batch_of(b"patient"))))
    await some_turns()
    assert asks == []
    asks.append(served.append(partition, batch_of(b"urgent")))
    await until(lambda: len(asks) == 2 and all(ask.offset is not None for ask in asks))

    assert served.metrics.snapshot()["exactlog_rounds_total"] == 1


@pytest.mark.parametrize("flush_mode", FlushMode)
async def test_deferred_write_gets_its_own_round_after_the_delay(serve, flush_mode):
    served = serve(flush_mode)
    partition = served.make()
    asks = []
    for name in (b"a", b"b"):
        served.scheduler.with_next_round(lambda name=name: asks.append(served.append(partition, batch_of(name))))
        await until(lambda: asks and asks[-1].offset is not None)
        asks.clear()

    assert served.metrics.snapshot()["exactlog_rounds_total"] == 2


@pytest.mark.parametrize("is_running", [False, True])
async def test_expedited_write_schedules_a_round_even_while_one_is_running(serve, monkeypatch, is_running):
    hold_deferred_writes(monkeypatch)
    served = serve()
    partition = served.make()
    served.engine.is_gated = True
    if is_running:
        served.append(partition, batch_of(b"first"))
        await served.engine.begun()
    asks = []
    served.scheduler.with_next_round(lambda: asks.append(served.append(partition, batch_of(b"patient"))))
    served.scheduler.expedite_deferred()
    for _ in range(1 + is_running):
        served.engine.let_end()
    await until(lambda: asks and asks[0].offset is not None)

    assert len(served.engine.rounds) == 1 + is_running


async def test_flush_includes_deferred_writes(serve, monkeypatch):
    hold_deferred_writes(monkeypatch)
    served = serve()
    partition = served.make()
    served.scheduler.with_next_round(lambda: served.append(partition, batch_of(b"patient")))
    await served.scheduler.flush()

    assert values_of(partition) == [b"patient"]


async def test_failing_gather_callback_does_not_block_the_round(serve, caplog):
    served = serve()
    partition = served.make()

    def break_down():
        raise ZeroDivisionError

    served.scheduler.before_next_round(break_down)
    ask = served.append(partition, batch_of(b"a"))
    await served.scheduler.flush()
    later = served.append(partition, batch_of(b"b"))
    await served.scheduler.flush()

    assert (ask.offset, later.offset) == (0, 1)
    assert "ZeroDivisionError" in caplog.text


async def test_partition_that_fails_to_build_its_write_goes_offline_and_fails_its_waiters(serve, monkeypatch):
    served = serve()
    broken, sound = served.make(), served.make("others")

    def break_down(*, now_ms):
        raise ZeroDivisionError

    monkeypatch.setattr(broken, "take_write", break_down)
    asks = [served.append(partition, batch_of(b"a")) for partition in (broken, sound)]
    await until(lambda: asks[1].offset is not None)

    assert asks[0].told is ErrorCode.KAFKA_STORAGE_ERROR
    assert "ZeroDivisionError" in broken.failure


async def test_partition_that_fails_to_build_its_version_goes_offline_and_others_are_published(serve, monkeypatch):
    served = serve(FlushMode.NONE)
    broken, sound = served.make(), served.make("others")

    def break_down(groups, **_):
        raise ZeroDivisionError

    monkeypatch.setattr(broken._publication._chain, "close", break_down)
    for number in (1, 2):
        for partition in (broken, sound):
            served.append(partition, batch_of(b"a"))
        await served.scheduler.flush()
        assert sound.table.version == number

    assert "ZeroDivisionError" in broken.failure


async def test_leading_partition_is_written_first(serve):
    served = serve(FlushMode.NONE)
    partitions = [served.make(name) for name in ("orders", TRANSACTION_STATE, CONSUMER_OFFSETS)]
    partitions[1].is_leading = True
    for partition in partitions:
        served.append(partition, batch_of(b"a"))
    await served.scheduler.flush()

    assert served.engine.rounds[0] == [f"{TRANSACTION_STATE}-0", "orders-0", f"{CONSUMER_OFFSETS}-0"]


async def test_appends_in_one_loop_iteration_share_a_round(serve):
    served = serve()
    orders, others = served.make(), served.make("others")
    for batch in batches_of(3):
        served.append(orders, batch)
        served.append(others, batch_of(b"x"))
    await served.scheduler.flush()

    assert served.engine.rounds == [["orders-0", "others-0"]]
    assert served.metrics.snapshot()["exactlog_rounds_total"] == 1


async def test_appends_during_a_round_form_the_next_round(serve):
    served = serve()
    served.engine.is_gated = True
    partition = served.make()
    first = served.append(partition, batch_of(b"a"))
    await served.engine.begun()
    rest = [served.append(partition, batch) for batch in batches_of(4)]
    served.engine.let_end()
    await served.engine.begun()

    assert first.offset == 0
    assert [ask.told for ask in rest] == [None] * 4
    served.engine.let_end()
    await served.scheduler.flush()
    assert [ask.offset for ask in rest] == [1, 2, 3, 4]
    assert len(served.engine.rounds) == 2
    assert partition.table.version == 2


async def test_event_loop_keeps_running_while_a_round_is_in_flight(serve):
    served = serve()
    served.engine.is_gated = True
    served.append(served.make(), batch_of(b"a"))
    await served.engine.begun()
    await some_turns()
    served.engine.let_end()
    await served.scheduler.flush()


async def test_failed_round_never_makes_two_rounds_of_a_partition_overlap(serve):
    """With two rounds in flight, the second one's batches would be acknowledged when the first one ends."""
    served = serve()
    served.engine.is_gated = True
    rejected, other = served.make("refused"), served.make("other")
    served.engine.outcome_of = lambda write: WriteFailed("full", 0) if write.name == "refused-0" else None
    lost = served.append(rejected, batch_of(b"lost"))
    await served.engine.begun()
    second = served.append(other, batch_of(b"second"))
    # In the loop iteration that ends the round, the failed partition discards its writes and the next round is due.
    loop = asyncio.get_running_loop()
    third = []
    served.engine.let_end()
    while lost.told is None:
        await asyncio.sleep(0)
        if lost.told is not None:
            loop.call_soon(lambda: None)
            third.append(served.append(other, batch_of(b"third")))
    await served.engine.begun()
    fourth = served.append(other, batch_of(b"fourth"))
    await some_turns()
    assert (second.told, third[0].told, fourth.told) == (None, None, None)

    served.engine.let_end()
    await until(lambda: second.told is not None)

    assert (second.offset, third[0].offset) == (0, 1), "the third arrived before the round began"
    assert fourth.told is None, "its round has not even begun"
    served.engine.let_end()
    await served.scheduler.flush()
    assert fourth.offset == 2
    assert values_of(other) == [b"second", b"third", b"fourth"]


async def test_write_error_fails_only_its_partition(serve):
    served = serve()
    orders, others = served.make(), served.make("others")
    served.engine.outcome_of = lambda write: WriteFailed("full", 0) if write.name == "orders-0" else None
    asks = [served.append(partition, batch_of(b"a")) for partition in (orders, others)]
    await served.scheduler.flush()

    assert asks[0].error == ErrorCode.KAFKA_STORAGE_ERROR
    assert asks[1].offset == 0
    served.engine.outcome_of = lambda write: None
    again = served.append(orders, batch_of(b"again"))
    await served.scheduler.flush()
    assert again.offset == 0


async def test_broken_invariant_stops_only_its_partition(serve, monkeypatch, caplog):
    served = serve()
    broken, other = served.make("broken"), served.make("other")

    def fail(outcome, *, now_ms):
        raise AssertionError("an invariant of ours")

    monkeypatch.setattr(broken, "complete_write", fail)
    asks = [served.append(partition, batch_of(b"a")) for partition in (broken, other)]
    await served.scheduler.flush()

    assert asks[0].error == ErrorCode.KAFKA_STORAGE_ERROR
    assert "an invariant of ours" in broken.failure
    assert "an invariant of ours" in caplog.text
    assert asks[1].offset == 0
    assert served.append(other, batch_of(b"b")).told is None
    await served.scheduler.flush()


# --- fatal errors ------------------------------------------------------------------------------------------------


async def test_failed_sync_stops_all_acknowledgements_and_rounds(serve):
    served = serve()
    orders, others = served.make(), served.make("others")
    served.engine.outcome_of = lambda write: SyncFailed("the disk is gone") if write.name == "others-0" else None
    asks = [served.append(partition, batch_of(b"a")) for partition in (orders, others)]
    await until(lambda: served.failed_syncs)
    later = served.append(orders, batch_of(b"b"))
    await some_turns()

    assert served.failed_syncs == ["the disk is gone"]
    assert [ask.told for ask in (*asks, later)] == [None] * 3
    assert len(served.engine.rounds) == 1


@pytest.mark.parametrize("flush_mode", FlushMode)
async def test_unexpected_engine_error_acts_like_a_failed_sync(serve, flush_mode, caplog):
    served = serve(flush_mode)

    def fail(write):
        raise ZeroDivisionError("unforeseen")

    served.engine.outcome_of = fail
    ask = served.append(served.make(), batch_of(b"a"))
    await until(lambda: served.failed_syncs)

    assert "unforeseen" in served.failed_syncs[0]
    assert "unforeseen" in caplog.text
    assert ask.told is None


async def test_stopped_committer_discards_the_outcome_of_the_running_round(serve):
    served = serve()
    served.engine.is_gated = True
    ask = served.append(served.make(), batch_of(b"a"))
    await served.engine.begun()
    served.engine.let_end()
    served.scheduler.stop()
    await some_turns()

    assert ask.told is None


# --- interval and none -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("flush_mode", [FlushMode.INTERVAL, FlushMode.NONE])
async def test_unsynced_round_finishes_in_the_same_loop_iteration(serve, flush_mode):
    served = serve(flush_mode)
    partition = served.make()
    ask = served.append(partition, batch_of(b"a"))
    assert ask.told is None
    await asyncio.sleep(0)

    assert ask.offset == 0
    assert partition.table.version == 0
    await served.scheduler.flush()
    assert partition.table.version == 1


@pytest.mark.parametrize("flush_mode", [FlushMode.INTERVAL, FlushMode.NONE])
async def test_failed_publication_is_retried_without_blocking_writes(serve, flush_mode, monkeypatch):
    monkeypatch.setattr("exactlog.storage.group_commit.publisher.RETRY_DELAY_MS", 0)
    served = serve(flush_mode)
    orders = served.make()
    engine_commit = served.disk.engine.commit
    rejections = iter([True, True])

    def reject_files(writes):
        is_publication = any(group.commit is not None for write in writes for group in write.groups)
        if is_publication and next(rejections, False):
            return [WriteFailed("the disk is full", 0) for _ in writes]
        return engine_commit(writes)

    monkeypatch.setattr(served.disk.engine, "commit", reject_files)
    asks = [served.append(orders, batch) for batch in batches_of(3)]

    await until(lambda: orders.table.version == 1)

    assert [ask.offset for ask in asks] == [0, 1, 2]
    assert orders.failure is None
    assert served.metrics.snapshot()["exactlog_delta_commits_total"] == 1


async def test_publications_never_overlap(serve):
    served = serve(FlushMode.NONE)
    partition = served.make()
    for batch in batches_of(20):
        served.append(partition, batch)
        await asyncio.sleep(0)
    await served.scheduler.flush()

    assert partition.table.next_offset == 20
    assert partition.table.version < 5


async def test_interval_mode_syncs_on_its_timer_and_on_flush(serve):
    filesystem = CountingFilesystem(MemoryFilesystem())
    served = serve(FlushMode.INTERVAL, filesystem)
    partition = served.make()
    filesystem.clear()
    served.append(partition, batch_of(b"a"))
    await some_turns()
    assert filesystem.names("sync_data") == []

    served.scheduler.sync()
    await until(lambda: filesystem.names("sync_data"))
    await some_turns()
    filesystem.clear()
    served.scheduler.sync()
    await some_turns()
    assert filesystem.names("sync_data") == [], "nothing was written since"

    served.append(partition, batch_of(b"b"))
    await served.scheduler.flush()
    assert filesystem.names("sync_data") == ["sync_data"]


async def test_interval_syncs_never_overlap(serve):
    served = serve(FlushMode.INTERVAL)
    partition = served.make()
    served.append(partition, batch_of(b"a"))
    await asyncio.sleep(0)
    served.engine.is_gated = True
    served.scheduler.sync()
    await served.engine.begun()
    served.engine.is_gated = False
    served.scheduler.sync()
    served.scheduler.sync()
    await some_turns()
    assert len(served.engine.rounds) == 2

    served.engine.let_end()
    await served.scheduler.flush()


async def test_failed_interval_sync_is_fatal(serve):
    served = serve(FlushMode.INTERVAL)
    partition = served.make()
    served.append(partition, batch_of(b"a"))
    await asyncio.sleep(0)
    served.engine.outcome_of = lambda write: SyncFailed("the disk is gone")
    served.scheduler.sync()
    await until(lambda: served.failed_syncs)

    assert served.failed_syncs == ["the disk is gone"]


async def test_interval_sync_skips_a_deleted_topic(serve):
    served = serve(FlushMode.INTERVAL)
    partition = served.make()
    served.append(partition, batch_of(b"a"))
    await served.scheduler.flush()
    served.append(partition, batch_of(b"b"))
    await asyncio.sleep(0)
    await partition.retire()
    served.disk.store.remove(partition.topic_partition, partition.table.metadata.topic_id)
    served.scheduler.sync()
    await served.scheduler.flush()

    assert served.failed_syncs == []


# --- backpressure ------------------------------------------------------------------------------------------------


async def test_backpressure_pauses_above_the_limit_and_resumes_at_half(serve):
    served = serve()
    served.engine.is_gated = True
    partition = served.make()
    calls = []
    size = len(batch_of(b"x" * 100))
    served.scheduler.bound_uncommitted(
        2 * size, pause=lambda: calls.append("pause"), resume=lambda: calls.append("resume")
    )
    served.append(partition, batch_of(b"x" * 100))
    await served.engine.begun()
    served.append(partition, batch_of(b"x" * 100))
    assert calls == []
    served.append(partition, batch_of(b"x" * 100))
    served.append(partition, batch_of(b"x" * 100))
    assert calls == ["pause"]

    served.engine.let_end()
    await served.engine.begun()
    assert calls == ["pause"], "three of four still wait"
    served.engine.let_end()
    await served.scheduler.flush()
    assert calls == ["pause", "resume"]


async def test_backpressure_releases_the_bytes_of_a_partition_that_fails_to_close_its_version(serve, monkeypatch):
    served = serve()
    partition = served.make()
    events = []
    served.scheduler.bound_uncommitted(10, pause=lambda: events.append("pause"), resume=lambda: events.append("resume"))

    def break_down(groups, **_):
        raise ZeroDivisionError

    monkeypatch.setattr(partition._publication._chain, "close", break_down)
    served.append(partition, batch_of(b"a"))
    await until(lambda: partition.failure is not None)
    served.append(served.make("others"), batch_of(b"b"))
    await served.scheduler.flush()

    assert events == ["pause", "resume"]


async def test_flush_returns_immediately_when_idle(serve):
    served = serve(FlushMode.INTERVAL)
    await served.scheduler.flush()
    served.scheduler.sync()

    assert served.engine.rounds == []


async def test_outcome_is_dropped_when_the_loop_is_closed():
    """After a kill, the I/O thread finishes its round although the loop is closed."""
    disk = DataDirectory()
    loop = asyncio.new_event_loop()
    scheduler = CommitScheduler(
        disk.engine,
        flush_mode=FlushMode.COMMIT,
        publishes_in_round=True,
        loop=loop,
        clock=ManualClock(),
        metrics=Registry(),
        on_sync_failed=pytest.fail,
    )
    disk.store._mark_dirty = scheduler.mark_dirty
    partition = disk.make()
    partition.append(decode_header(batch := batch_of(b"a")), memoryview(batch), now_ms=0)
    write = partition.take_write(now_ms=0)
    loop.close()
    ended = Future()
    scheduler._writer._thread.submit(lambda: ended.set_result(None))
    scheduler._writer.submit([write], pytest.fail)
    scheduler.stop()

    assert ended.done()
    disk.restart()
    assert values_of(disk.open()) == [b"a"]
    disk.close()


# --- waiting for publication ----------------------------------------------------------------------------------------


async def test_published_waits_until_all_committed_data_has_a_version(serve):
    served = serve(FlushMode.NONE)
    partition = served.make()
    ask = served.append(partition, batch_of(b"a"))
    await until(lambda: ask.told is not None)
    assert partition.table.next_offset == 0

    assert await served.scheduler.published() == []

    assert partition.table.next_offset == 1
    assert await served.scheduler.published() == [], "nothing is left to publish"


async def test_published_skips_deleted_topics(serve):
    served = serve(FlushMode.NONE)
    partition, other = served.make(), served.make("another")
    asks = [served.append(each, batch_of(b"a")) for each in (partition, other)]
    await until(lambda: all(ask.told is not None for ask in asks))
    retiring = asyncio.ensure_future(partition.retire())

    assert await served.scheduler.published() == []

    assert other.table.next_offset == 1
    await retiring


async def test_published_reports_an_offline_partition_on_every_call(serve):
    served = serve(FlushMode.NONE)
    partition = served.make()
    ask = served.append(partition, batch_of(b"a"))
    await until(lambda: ask.told is not None)
    partition.fail("another process wrote to the directory")

    assert await served.scheduler.published() == [partition]
    assert await served.scheduler.published() == [partition]


async def test_published_reports_a_stalled_partition_until_its_retry_succeeds(serve):
    files = FailingFilesystem()
    served = serve(FlushMode.NONE, files)
    partition, other = served.make(), served.make("another")
    files.fail("link", path_pattern=f"{partition.directory}/*", times=1)
    asks = [served.append(each, batch_of(b"a")) for each in (partition, other)]
    await until(lambda: all(ask.told is not None for ask in asks))

    assert await served.scheduler.published() == [partition]
    served.scheduler._publisher._retry(partition)

    assert await served.scheduler.published() == []
    assert (partition.table.next_offset, other.table.next_offset) == (1, 1)


async def test_between_rounds_returns_after_the_previous_round_is_applied(serve, monkeypatch):
    served = serve()
    partition = served.make()
    served.engine.is_gated = True
    ask = served.append(partition, batch_of(b"a"))
    await served.engine.begun()
    submit = served.scheduler._writer._thread.submit

    def let_the_thread_overtake_the_loop(work):
        monkeypatch.undo()
        is_done = threading.Event()
        submit(work)
        submit(is_done.set)
        served.engine.let_end()
        assert is_done.wait(PATIENCE_S)

    monkeypatch.setattr(served.scheduler._writer._thread, "submit", let_the_thread_overtake_the_loop)
    await served.scheduler.between_rounds(lambda: None)

    assert ask.told is ErrorCode.NONE
