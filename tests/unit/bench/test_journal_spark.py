"""The benchmark of event journal jobs: load generation, analysis of samples, and a minimal run without Spark."""

import asyncio
import json
import subprocess
import sys
from collections import defaultdict

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.json import encode
from msgspec.structs import replace

from bench.journal_jobs import Job, Resident, family_of, resident_of_family
from bench.journal_load import Appended, Load, read_times, records_of
from bench.journal_load import main as write
from bench.journal_spark import CASSANDRA, SQLITE, column, markdown
from bench.journal_spark_cases import Engine, Measuring, Sample, Sizes, lags_of
from bench.spark_progress import MicroBatch, micro_batches, settings_of_progress
from bench.workloads import MeasurementError
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.testing import Broker
from tests.support.replicated_store import log_ends

LOAD = Load(bootstrap="127.0.0.1:1", topic="orders", partitions=4, journals=6, appends=18, events=3, expire_every=2)
SMALLEST = Sizes(events=200, journals=6, rate=50, seconds=1, warm_seconds=1)


# --- load generation --------------------------------------------------------------------------------------------------


def actions_of(load):
    for offset, record in enumerate(records_of(load)):
        place = TopicPartition(load.topic, record.partition)
        read = Record(Offset(offset), TimestampMs(1), record.key, record.value, record.headers)
        yield decode_action(place, read)


def test_load_appends_to_journals_in_turn_with_contiguous_sequence_numbers():
    last = defaultdict(int)
    for record in actions_of(LOAD):
        assert record.action.range.first == last[record.key.id] + 1
        last[record.key.id] = record.action.range.last

    assert len(last) == LOAD.journals
    assert set(last.values()) == {9}


def test_second_load_continues_the_sequence_numbers_of_the_first():
    half = LOAD.appends // 2
    first, second = replace(LOAD, appends=half), replace(LOAD, appends=half, before=half)

    ranges = [(record.key, record.action.range) for load in (first, second) for record in actions_of(load)]

    assert ranges == [(record.key, record.action.range) for record in actions_of(LOAD)]


def test_times_file_has_the_offset_of_each_record(tmp_path):
    times = tmp_path / "times.json"
    with Broker(config={"in.memory": True}) as broker:
        broker.create_topic(LOAD.topic, partitions=LOAD.partitions)
        write([encode(replace(LOAD, bootstrap=broker.bootstrap_servers, times=str(times))).decode()])
        ends = log_ends(broker, LOAD.topic)

    found = [(each.partition, each.offset) for each in read_times(times)]
    assert sorted(found) == [(partition, offset) for partition, end in enumerate(ends) for offset in range(end)]


# --- analysis of samples ----------------------------------------------------------------------------------------------


def test_lag_ends_at_the_first_sample_that_includes_the_append():
    samples = [Sample(1.0, {}), Sample(2.0, {0: 4}), Sample(3.0, {0: 4, 1: 0}), Sample(5.0, {0: 9, 1: 7})]
    appended = [Appended(0, 4, 1.5), Appended(0, 5, 1.5), Appended(1, 0, 2.75)]

    assert lags_of(appended, samples) == [0.5, 3.5, 0.25]


def test_append_missing_from_all_samples_is_an_error():
    with pytest.raises(MeasurementError, match=r"offset 5\b.*partition 0\b"):
        lags_of([Appended(0, 5, 1.0)], [Sample(2.0, {0: 4})])


@given(st.lists(st.integers(0, 3), min_size=1, max_size=30))
def test_sample_after_each_append_gives_each_lag(gaps):
    appended = [Appended(0, number, float(number * 10)) for number in range(len(gaps))]
    samples = [Sample(each.at_s + gap, {0: each.offset}) for each, gap in zip(appended, gaps, strict=True)]

    assert lags_of(appended, samples) == [float(gap) for gap in gaps]


def test_micro_batches_without_rows_are_ignored(tmp_path):
    settings = settings_of_progress(tmp_path / "progress")
    folder = tmp_path / "progress" / "eventlog_v2_local-1"
    folder.mkdir()
    told = [
        {"Event": "SparkListenerApplicationStart", "App Name": "exactlog"},
        *(
            {
                "Event": "org.apache.spark.sql.streaming.StreamingQueryListener$QueryProgressEvent",
                "progress": {
                    "batchId": batch,
                    "durationMs": {"addBatch": 7, "triggerExecution": 250},
                    "sources": [{"numInputRows": rows, "description": "exactlog"}],
                },
            }
            for batch, rows in enumerate([40, 0, 2])
        ),
    ]
    (folder / "events_1_local-1").write_text("".join(f"{json.dumps(each, separators=(',', ':'))}\n" for each in told))
    (folder / "appstatus_local-1").write_text("")

    assert micro_batches(tmp_path / "progress") == [MicroBatch(40, 0.25), MicroBatch(2, 0.25)]
    assert f"spark.eventLog.dir=file://{tmp_path}/progress" in settings


def test_process_tree_includes_all_descendants():
    assert sorted(family_of(2, {2: 1, 3: 2, 4: 3, 5: 1, 6: 4})) == [2, 3, 4, 6]


def test_process_tree_memory_includes_children():
    started = "import sys; kept = bytearray(50_000_000); print('ready', flush=True); sys.stdin.read()"
    small_parent = ["sh", "-c", '"$@"; true', "sh", sys.executable, "-c", started]
    with subprocess.Popen(small_parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        parent.stdout.readline()
        assert 45 < resident_of_family(parent.pid).all_mb < 100
    assert resident_of_family(parent.pid) == Resident(0.0, 0.0)


def test_spark_results_show_their_ratio_to_one_process():
    numbers = defaultdict(lambda: defaultdict(list))
    numbers["events/s"] = {
        column(Engine.EMBEDDED, SQLITE): [100, 300],
        column(Engine.SPARK, SQLITE): [50],
        column(Engine.SPARK, CASSANDRA): [20],
    }

    assert markdown(numbers).splitlines() == [
        "|  | one process, SQLite | Spark, SQLite | Spark, Apache Cassandra 5.0.8 |",
        "| --- | ---: | ---: | ---: |",
        "| events/s | 200 | 50.0 (0.25x) | 20.0 |",
    ]


# --- measured commands ------------------------------------------------------------------------------------------------


def test_job_returns_its_output_with_a_timestamp():
    with Job("--version") as job:
        at_s, printed = job.wait()

    assert at_s > job.began_s
    assert printed
    with pytest.raises(MeasurementError, match="'hello'"):
        job.wait_for_message("hello")


def test_failed_job_raises_measurement_error():
    with Job("log", "verify", "/nowhere") as job, pytest.raises(MeasurementError, match=r"ended.*\b3\b"):
        job.wait()


@pytest.mark.slow
def test_embedded_engine_is_measured_in_every_case(tmp_path, monkeypatch):
    """Store verification is skipped, because it runs only on Spark."""
    monkeypatch.setattr(Measuring, "_measure_verify_store", lambda _self: None)
    found = {}
    with Broker(tmp_path / "data") as broker:
        stores = "sqlite:///{}/{}.db".format
        notes = {Engine.EMBEDDED: found.__setitem__}
        measuring = Measuring(broker.bootstrap_servers, tmp_path, lambda name: stores(tmp_path, name), notes, SMALLEST)
        asyncio.run(measuring.run([Engine.EMBEDDED]))

    assert {name: number for name, number in found.items() if number <= 0} == {}
    assert "purge-expired, from its start, journals/s" in found
    assert "verify a log, each record, from its start, records/s" in found
