"""Overlapping runs of one job take turns, on a real broker and without Spark."""

from types import SimpleNamespace

import pyarrow as pa
import pytest

from exactlog.pipeline.write import job_turns
from exactlog.pipeline.write.batch_record import BatchId, InputChangedError, TwoQueriesError
from exactlog.pipeline.write.job_turns import STALLED_S, begin_in_turn
from exactlog.pipeline.write.sink_transaction import abort, begin, commit
from exactlog.pipeline.write.task_writer import write_rows
from exactlog.pipeline.write.write_options import WriteOptions
from exactlog.testing import Broker
from tests.security.least_privilege import new_name
from tests.support.written_topics import committed_values


@pytest.fixture(scope="module", params=[2, 1], ids=["level 2", "level 1"])
def broker(request):
    with Broker(config={"transaction.version": request.param}) as running:
        yield running


@pytest.fixture
def options(broker):
    name = new_name()
    broker.create_topic(name, partitions=6)
    return WriteOptions(bootstrap=broker.bootstrap_servers, topic=name, txn_app_id=name, txn_version=0)


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """A clock on which each pause lasts ten seconds, takes no real time, and runs the next of its `events`."""
    fake = SimpleNamespace(now_s=0, events=[], warnings=[])

    def sleep(_seconds):
        fake.now_s += 10
        if fake.events:
            fake.events.pop(0)()

    fake.sleep, fake.monotonic = sleep, lambda: fake.now_s
    monkeypatch.setattr(job_turns, "time", fake)
    return fake


class Run:
    def __init__(self, options, version, *, query=None, clock=None):
        self.options, self.batch, self.ends = options, BatchId(version, query, query is not None), []
        self.transaction = begin_in_turn(options, clock.warnings.append) if clock else begin(options, options.group_id)

    def send(self):
        """Send a row to the next partition, as one more task would."""
        columns = {"value": [b"%d" % self.batch.version], "partition": pa.array([len(self.ends)], pa.int32())}
        self.ends.append(
            write_rows(self.options, self.transaction, self.batch, [pa.record_batch(columns)], spread_from=0)
        )

    def finish(self):
        self.send()
        commit(self.options, self.ends)


def values_of(options):
    return sorted(committed_values(options.bootstrap, options.topic))


def test_run_waits_as_long_as_another_makes_progress(options, clock):
    first = Run(options, 1)
    clock.events += [*[first.send] * 5, first.finish]

    Run(options, 2, clock=clock).finish()

    assert values_of(options) == [b"1"] * 6 + [b"2"]
    assert len(clock.warnings) == 1


def test_run_takes_over_from_a_killed_one(options, clock):
    Run(options, 1).send()

    Run(options, 1, clock=clock).finish()

    assert values_of(options) == [b"1"]
    assert STALLED_S <= clock.now_s < 2 * STALLED_S


def test_run_yields_to_one_that_began_at_the_same_moment(options, clock):
    rivals = []
    clock.events += [lambda: rivals.append(Run(options, 1)), lambda: Run.finish(*rivals)]

    Run(options, 2, clock=clock).finish()

    assert values_of(options) == [b"1", b"2"]


def test_run_does_not_wait_for_a_failed_or_skipped_one(options, clock):
    abort(options, Run(options, 1).transaction)
    for version in (1, 1, 2):
        Run(options, version, clock=clock).finish()

    assert (values_of(options), clock.warnings) == ([b"1", b"2"], [])


@pytest.mark.parametrize("version", [0, 20260105])
def test_batch_job_under_the_name_of_a_stream_is_rejected(options, version):
    Run(options, 0, query="q").finish()

    with pytest.raises(TwoQueriesError):
        Run(options, version).finish()

    Run(options, 1, query="q").finish()
    assert values_of(options) == [b"0", b"1"]


def test_stream_under_the_name_of_a_batch_job_does_not_blame_its_checkpoint(options):
    Run(options, 20260105).finish()

    with pytest.raises(InputChangedError, match="batch job"):
        Run(options, 0, query="q").finish()
