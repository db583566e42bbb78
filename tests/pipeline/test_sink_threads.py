"""A `foreachBatch` function that writes from a thread pool has the guarantees of any other stream."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from exactlog.pipeline import write_exactly_once
from exactlog.pipeline.write import calling_stream
from exactlog.pipeline.write.batch_record import BatchId, InputChangedError, TwoQueriesError
from exactlog.testing import Broker
from tests.pipeline.test_sink import forget_last_commit, in_lines, numbers, run_available, write_files
from tests.support.written_topics import committed_values, recorded_offsets

pytestmark = [pytest.mark.peer, pytest.mark.timeout(600)]


@pytest.fixture
def address():
    with Broker() as broker:
        yield broker.bootstrap_servers


@pytest.fixture
def run(spark, address, tmp_path):
    """Return a function that runs a stream. `frames` gives the (topic, rows) that threads write concurrently."""

    def run_stream(frames=lambda rows: [("sales", rows)], checkpoint="checkpoint"):
        def publish(rows, number):
            target = {"bootstrap": address, "txn_app_id": "shop", "txn_version": number}
            with ThreadPoolExecutor() as pool:
                writes = [pool.submit(write_exactly_once, df, topic=topic, **target) for topic, df in frames(rows)]
            for write in writes:
                write.result()

        writer = in_lines(tmp_path / "in", spark).writeStream.foreachBatch(publish)
        run_available(writer.option("checkpointLocation", str(tmp_path / checkpoint)))

    write_files(tmp_path / "in", 1)
    return run_stream


def test_threads_take_turns_skip_a_replay_and_reject_a_lost_checkpoint(run, address, tmp_path):
    def two_topics(rows):
        return [("sales", rows), ("small", rows.where("int(value) < 5"))]

    run(two_topics)
    forget_last_commit(tmp_path / "checkpoint")
    run(two_topics)
    with pytest.raises(TwoQueriesError):
        run(two_topics, checkpoint="new")

    assert committed_values(address, "sales") == numbers(20)
    assert committed_values(address, "small") == numbers(5)


def test_second_frame_from_another_thread_is_rejected(run):
    with pytest.raises(InputChangedError):
        run(lambda rows: [("sales", rows.where("int(value) < 5")), ("sales", rows.where("int(value) >= 5"))])


def test_join_that_starts_from_the_outer_session_skips_a_replay_and_rejects_a_lost_checkpoint(
    spark, run, address, tmp_path
):
    def joined(rows):
        return [("sales", spark.range(1).crossJoin(rows).selectExpr("uuid() AS key", "value"))]

    run(joined)
    forget_last_commit(tmp_path / "checkpoint")
    run(joined)
    with pytest.raises(TwoQueriesError):
        run(joined, checkpoint="new")

    assert committed_values(address, "sales") == numbers(20)


def test_frame_of_collected_rows_is_skipped_only_if_its_rows_are_the_same(spark, run, address, tmp_path):
    def item(name):
        return lambda _: [("sales", spark.sql(f"SELECT '{name}' AS value"))]

    run(item("tea"))
    forget_last_commit(tmp_path / "checkpoint")
    run(item("tea"))
    with pytest.raises(InputChangedError):
        run(item("cup"), checkpoint="new")

    assert committed_values(address, "sales") == [b"tea"]


def test_batch_job_beside_a_running_micro_batch_of_another_number_skips_its_retry(spark, address, tmp_path):
    results = []

    def nightly():
        rows = spark.sql("SELECT uuid() AS value")
        return write_exactly_once(rows, bootstrap=address, topic="sales", txn_app_id="nightly", txn_version=7)

    def beside(*_):
        with ThreadPoolExecutor(1) as pool:
            results.extend(pool.submit(nightly).result() for _ in range(2))

    write_files(tmp_path / "in", 1)
    run_available(in_lines(tmp_path / "in", spark).writeStream.foreachBatch(beside))

    assert results == [True, False]


def test_upgraded_stream_skips_only_a_replay_that_follows_a_commit(run, address, tmp_path, monkeypatch, caplog):
    def run_earlier_release():
        with monkeypatch.context() as patch:
            patch.setattr(calling_stream, "_caller_in_other_thread", lambda *_, **__: None)
            patch.setattr(BatchId, "fingerprints", lambda *_: [])
            run()

    run_earlier_release()
    with pytest.raises(InputChangedError):
        run(checkpoint="new")
    write_files(tmp_path / "in", 1, start=1)
    run_earlier_release()
    assert forget_last_commit(tmp_path / "checkpoint") == 1
    write_files(tmp_path / "in", 1, start=2)

    run()

    assert caplog.text.count("cannot be compared") == 1
    assert committed_values(address, "sales") == numbers(60)
    assert json.loads(recorded_offsets(address, "shop")["sales", 0][1])["query"] is not None
