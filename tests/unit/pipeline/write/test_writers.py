"""The writers without Spark, created, pickled, run and committed as Spark does it across processes."""

import sys
import uuid
from contextlib import nullcontext

import pyarrow as pa
import pytest
from pyspark import SparkFiles, TaskContext, cloudpickle
from pyspark.sql.types import BinaryType, IntegerType, StringType, StructField, StructType

from exactlog.core.model.errors import OutcomeUnknownError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline import Connection, write_exactly_once
from exactlog.pipeline.errors import InvalidOptionError, SparkFailedError
from exactlog.pipeline.spark.spark_requirements import SparkMissingError
from exactlog.pipeline.write import job_turns
from exactlog.pipeline.write import stream_writer as stream_writer_module
from exactlog.pipeline.write.batch_record import InputChangedError, TargetChangedError, TwoQueriesError
from exactlog.pipeline.write.batch_writer import BatchWriter
from exactlog.pipeline.write.commit_permit import PERMIT_OPTION, CommitPermit
from exactlog.pipeline.write.encode import InvalidRowError
from exactlog.pipeline.write.sink_transaction import begin, driver_client
from exactlog.pipeline.write.staged_write import StagedWrite
from exactlog.pipeline.write.stream_writer import StreamWriter
from exactlog.pipeline.write.task_writer import TaskContextMissingError
from exactlog.pipeline.write.write_options import InvalidColumnsError, WriteOptions, parse_write_options
from exactlog.testing import Broker
from tests.simulation.spark.sources import with_client
from tests.support.written_topics import committed_in, committed_values, is_ongoing, recorded_offsets

SCHEMA = StructType([StructField("value", BinaryType()), StructField("partition", IntegerType())])
QUERY = "5e0b4bb2-3a3b-44d2-93a1-0dd9d0b2a7c9"


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def options(broker):
    name = f"sink-{uuid.uuid4().hex[:12]}"
    broker.create_topic(name, partitions=2)
    return {"bootstrap": broker.bootstrap_servers, "topic": name, "txnappid": name}


@pytest.fixture(autouse=True)
def driver_files(tmp_path, monkeypatch):
    """Set the application's file directory, as Spark does in each Python process."""
    monkeypatch.setattr(SparkFiles, "_root_directory", str(tmp_path))
    monkeypatch.setattr(SparkFiles, "_is_running_on_worker", True)
    return tmp_path


@pytest.fixture
def task(monkeypatch):
    """Return a function that installs a Spark task context in this process."""

    def run(*, batch=0, query=QUERY, attempt=0, number=0, **properties):
        context = object.__new__(TaskContext)
        context._attemptNumber, context._partitionId = attempt, number
        local = {"streaming.sql.batchId": batch, "sql.streaming.queryId": query, **properties}
        context._localProperties = {key: str(value) for key, value in local.items() if value is not None}
        monkeypatch.setattr(TaskContext, "_taskContext", context)

    yield run
    monkeypatch.setattr(TaskContext, "_taskContext", None)


def rows(*values, partition=0):
    return [
        pa.record_batch(
            [pa.array(values, pa.binary()), pa.array([partition] * len(values), pa.int32())], ["value", "partition"]
        )
    ]


def sent(writer):
    """Return a pickled and unpickled copy, as another process would receive it."""
    return cloudpickle.loads(cloudpickle.dumps(writer))


def stream_writer(options):
    return StreamWriter(SCHEMA, options, False)


def values_of(options, **how):
    return committed_values(options["bootstrap"], options["topic"], **how)


def test_micro_batch_commits_in_a_new_writer(options, task):
    copies = [sent(stream_writer(options))] * 2
    messages = []
    for number, copy in enumerate(copies):
        task(batch=7, number=number)
        messages.append(sent(copy.write(iter(rows(b"%d" % number, partition=number)))))
    assert values_of(options, while_open=True) == []
    stream_writer(options).commit(messages, 7)
    assert values_of(options) == [b"0", b"1"]
    assert recorded_offsets(options["bootstrap"], options["topic"]) == {
        (options["topic"], 0): (8, f'{{"query":"{QUERY}","v":3,"consecutive":true}}')
    }


def values_in_order(options):
    return [each.record.value for each in committed_in(options["bootstrap"], options["topic"])[0]]


def stored_files(folder):
    return [path for path in folder.rglob("*") if path.is_file()]


@pytest.mark.parametrize("is_stream", [False, True])
def test_commit_sends_the_rows_of_the_reported_attempts_in_the_order_of_the_tasks(
    options, task, driver_files, is_stream
):
    writer = stream_writer(options) if is_stream else BatchWriter(SCHEMA, options | {"txnversion": "0"}, False)
    copy, messages = sent(writer), {}
    for number, attempt, values in [(2, 0, [b"a"]), (0, 0, [b"lost"]), (1, 0, []), (0, 1, [b"d", b"b", b"c"])]:
        task(number=number, attempt=attempt, **{"spark.speculation": "true"})
        messages[number] = sent(copy.write(iter(rows(*values))))

    (stream_writer(options) if is_stream else copy).commit([messages[0], messages[1], messages[2]], *[0] * is_stream)
    copy.write(iter(rows(b"late")))

    assert values_in_order(options) == [b"d", b"b", b"c", b"a"]
    assert [path for path in stored_files(driver_files) if "writes" not in path.name] == []


@pytest.mark.parametrize("kind", ["plain", "job", "foreach_batch", "stream"])
def test_commit_waits_for_the_broker_as_long_as_a_sending_task(options, task, monkeypatch, kind):
    named = {"bootstrap": options["bootstrap"], "topic": options["topic"]}
    named = named if kind == "plain" else options | {"txnversion": "0"}
    writer = sent(stream_writer(options) if kind == "stream" else BatchWriter(SCHEMA, named, False))
    task(**({"batch": None, "query": None} if kind in {"plain", "job"} else {}))
    message = writer.write(iter(rows(b"a")))
    used, connect = set(), Connection.client
    monkeypatch.setattr(
        Connection,
        "client",
        lambda self, settings: (
            used.add(settings.first_connection_ms or settings.deadline_ms) or connect(self, settings)
        ),
    )

    writer.commit([message], *[0] * (kind == "stream"))

    assert used == {60_000}


def test_abort_without_task_results_deletes_the_rows_of_its_own_stream(options, task, driver_files):
    task()
    sent(stream_writer(options)).write(iter(rows(b"x")))

    stream_writer(options | {"checkpointlocation": "of another query"}).abort([None], 0)
    assert len(stored_files(driver_files)) == 1
    stream_writer(options).abort([None], 0)

    assert (list(driver_files.iterdir()), values_of(options)) == ([], [])


def test_abort_ends_the_transaction_of_a_killed_commit(options, task, driver_files, monkeypatch):
    task()
    message = sent(stream_writer(options)).write(iter(rows(b"x")))
    with monkeypatch.context() as killed:
        killed.setattr(stream_writer_module, "commit", lambda *_, **__: sys.exit())
        killed.setattr(StagedWrite, "abort", lambda *_: None)
        with pytest.raises(SystemExit):
            stream_writer(options).commit([message], 0)
    assert is_ongoing(options["bootstrap"], options["topic"])

    stream_writer(options).abort([message], 0)

    assert not is_ongoing(options["bootstrap"], options["topic"])
    assert (list(driver_files.iterdir()), values_of(options)) == ([], [])


def test_failed_commit_aborts_its_transaction_and_deletes_the_rows(options, task, driver_files):
    task()
    messages = [sent(stream_writer(options)).write(iter([*rows(b"x"), *rows(b"y", partition=9)]))]

    with pytest.raises(InvalidRowError):
        stream_writer(options).commit(messages, 0)

    assert not is_ongoing(options["bootstrap"], options["topic"])
    assert (list(driver_files.iterdir()), values_of(options)) == ([], [])


def test_replayed_micro_batch_is_consumed_logged_and_not_written(options, task, capsys):
    task(batch=3)
    stream_writer(options).commit([sent(stream_writer(options)).write(iter(rows(b"x")))], 3)
    with pytest.raises(InputChangedError):  # without a checkpoint, the sink cannot verify the replay
        stream_writer(options).commit([sent(stream_writer(options)).write(iter(rows(b"x")))], 3)
    options |= {"txntrustreplay": "true"}
    replayed = iter(rows(b"x"))

    stream_writer(options).commit([sent(stream_writer(options)).write(replayed)], 3)

    assert next(replayed, None) is None
    assert f"batch 3 of txnAppId {options['txnappid']}" in capsys.readouterr().err
    assert values_of(options) == [b"x"]


def test_micro_batch_replanned_over_other_input_is_rejected(options, task, tmp_path):
    (tmp_path / "offsets").mkdir()
    options |= {"checkpointlocation": str(tmp_path)}

    def run(batch, end_offset, value):
        (tmp_path / f"offsets/{batch}").write_text(f'v1\n{{"at":"{uuid.uuid4()}"}}\n{{"in":{{"0":{end_offset}}}}}')
        task(batch=batch)
        stream_writer(options).commit([sent(stream_writer(options)).write(iter(rows(value)))], batch)

    run(0, 3, b"a")
    run(1, 6, b"b")
    run(0, 3, b"a")
    for batch in (0, 1):
        with pytest.raises(InputChangedError):
            run(batch, 9, b"c")
    assert values_of(options) == [b"a", b"b"]


@pytest.mark.parametrize("scheme", ["hdfs:", ""])
def test_stream_with_a_remote_checkpoint_rejects_a_target_that_lacks_the_previous_batch(
    options, task, capsys, tmp_path, scheme
):
    topic = options.pop("topic")
    options |= {"checkpointlocation": f"{scheme}{tmp_path}/checkpoint"}
    schema = StructType([*SCHEMA, StructField("topic", StringType())])

    def run(batch, *values):
        task(batch=batch)
        routed = [each.append_column("topic", pa.repeat(topic, len(each))) for each in rows(*values) if values]
        writer = StreamWriter(schema, options, False)
        messages = [sent(writer).write(iter(routed))]
        try:
            writer.commit(messages, batch)
        except TargetChangedError:
            writer.abort(messages, batch)
            raise

    run(4, b"a")
    assert "no record of the batches before 4" in capsys.readouterr().err
    run(5)
    run(6, b"b")
    with pytest.raises(TargetChangedError):
        run(8, b"after a lost batch")
    assert not (tmp_path / "checkpoint").exists()
    assert committed_values(options["bootstrap"], topic) == [b"a", b"b"]


@pytest.fixture(params=["option", "column"])
def write_to(request, options, task, tmp_path):
    """Return a function that writes a micro-batch to a topic, which the option or the column `topic` names."""
    (tmp_path / "offsets").mkdir()
    common = {"bootstrap": options["bootstrap"], "txnappid": options["txnappid"], "checkpointlocation": str(tmp_path)}

    def write(batch, topic):
        task(batch=batch)
        if request.param == "option":
            writer, batches = stream_writer(common | {"topic": topic}), rows(b"%d" % batch)
        else:
            writer = StreamWriter(StructType([*SCHEMA, StructField("topic", StringType())]), common, False)
            batches = [each.append_column("topic", pa.repeat(topic, 1)) for each in rows(b"%d" % batch)]
        messages = [sent(writer).write(iter(batches))]
        try:
            writer.commit(messages, batch)
        except TargetChangedError:
            writer.abort(messages, batch)
            raise

    return write


def delete_topic(broker, topic):
    with_client(broker, lambda client: client.delete_topic(topic))


def test_stream_continues_after_its_former_target_is_deleted(broker, options, write_to):
    former, current = options["topic"], f"{options['topic']}-next"
    write_to(0, former)
    write_to(1, current)

    delete_topic(broker, former)
    write_to(2, current)

    assert committed_values(options["bootstrap"], current) == [b"1", b"2"]


def test_stream_whose_current_target_is_deleted_names_the_deletion(broker, options, write_to):
    write_to(0, options["topic"])

    delete_topic(broker, options["topic"])
    with pytest.raises(TargetChangedError, match="was deleted") as caught:
        write_to(1, options["topic"])

    assert "restored" not in str(caught.value)


def test_batch_write_rejects_a_gap_only_between_consecutive_versions(options, task):
    def run(version, **more):
        task(batch=None, query=None)
        writer = BatchWriter(SCHEMA, options | {"txnversion": str(version)} | more, False)
        try:
            writer.commit([sent(writer).write(iter(rows(b"%d" % version)))])
        except TargetChangedError:
            writer.abort([None])
            raise

    run(1)
    run(3, txnconsecutive="true")
    with pytest.raises(TargetChangedError):
        run(5, txnconsecutive="true")
    run(4, txnconsecutive="true")
    run(9)
    assert values_of(options) == [b"1", b"3", b"4", b"9"]


def test_other_query_with_the_same_txn_app_id_fails_on_the_driver(options, task):
    task(batch=3)
    stream_writer(options).commit([sent(stream_writer(options)).write(iter(rows(b"x")))], 3)
    task(batch=2, query="another")
    message = sent(stream_writer(options)).write(iter(rows(b"x")))
    with pytest.raises(TwoQueriesError) as caught:
        stream_writer(options).commit([sent(message)], 2)
    assert caught.value.__notes__[0] == f"hint: {caught.value.hint}"


def test_micro_batch_task_needs_a_batch_number(options, task):
    copy = sent(stream_writer(options))
    with pytest.raises(TaskContextMissingError):
        copy.write(iter(rows(b"x")))
    task(batch=None)
    with pytest.raises(TaskContextMissingError):
        copy.write(iter(rows(b"x")))


def test_batch_writer_records_only_a_committed_batch(options, task):
    named = options | {"txnversion": "4"}
    copy = sent(BatchWriter(SCHEMA, named, False))
    task(batch=None, query=None)
    copy.commit([sent(copy.write(iter(rows(b"x"))))])
    failed = sent(BatchWriter(SCHEMA, options | {"txnversion": "5"}, False))
    failed.write(iter(rows(b"y")))
    failed.abort([None])
    assert values_of(options) == [b"x"]
    assert recorded_offsets(options["bootstrap"], options["topic"]) == {
        (options["topic"], 0): (5, '{"query":null,"v":6,"inputs":{"4":"#1"},"runs":[1,4]}')
    }


@pytest.mark.parametrize("has_topic_column", [False, True])
def test_batch_write_with_another_number_of_rows_is_rejected(options, task, has_topic_column):
    task(batch=None, query=None)
    own, schema = options | {"txnversion": "7"}, SCHEMA
    if has_topic_column:
        schema = StructType([*SCHEMA, StructField("topic", StringType())])
        del own["topic"]

    def write(*values, **more):
        batches = [each.append_column("topic", pa.repeat(options["topic"], len(each))) for each in rows(*values)]
        write_batch(own | more, batches if has_topic_column else rows(*values), schema)

    write(b"a", b"b")
    write(b"a at another time", b"b at another time")
    write()
    for values in ([b"a"], [b"a", b"b", b"c"]):
        with pytest.raises(InputChangedError):
            write(*values)
    write(b"c", txnversion="8", txninput="one file")
    write(b"c", b"sampled", txnversion="8", txninput="one file")

    assert values_of(options) == [b"a", b"b", b"c"]


def test_micro_batch_of_a_batch_write_fences_its_predecessor_without_a_wait(options, task, monkeypatch):
    monkeypatch.setattr(job_turns, "pause", pytest.fail)
    named = options | {"txnversion": "0"}
    begin(parse_write_options(named), f"exactlog-sink-{options['txnappid']}")
    task()

    write_batch(named, rows(b"x"))

    assert values_of(options) == [b"x"]


def test_stream_with_one_task_spreads_rows_without_a_key(options, task):
    for batch in range(2):
        task(batch=batch)
        stream_writer(options).commit([sent(stream_writer(options)).write(iter(rows(b"x", partition=None)))], batch)
    assert list(map(len, committed_in(options["bootstrap"], options["topic"]).values())) == [1, 1]


def test_sink_rejects_an_unsupported_spark_before_it_writes(options, monkeypatch):
    monkeypatch.setattr("pyspark.__version__", "5.0.0")
    with pytest.raises(SparkMissingError):
        write_exactly_once(None, bootstrap=options["bootstrap"], topic="t", txn_app_id="a", txn_version=0)


def test_invalid_write_is_rejected_by_the_constructor(options):
    with pytest.raises(InvalidOptionError, match="overwritten"):
        StreamWriter(SCHEMA, options, True)
    with pytest.raises(InvalidOptionError, match=r"txnAppId.*txnVersion"):
        BatchWriter(SCHEMA, options, False)
    with pytest.raises(InvalidColumnsError, match="column value"):
        StreamWriter(StructType(SCHEMA.fields[1:]), options, False)


# --- guards against a skipped or lost batch ---------------------------------------------------------------------------


@pytest.fixture
def stream(options, task, tmp_path):
    """Return a function that runs a micro-batch of a query with a local checkpoint. `end` is its source's offset."""
    (tmp_path / "offsets").mkdir()

    def run(number, *values, end=1, query=QUERY, **changed):
        (tmp_path / "offsets" / str(number)).write_text(f"v1\n{{}}\n{end}")
        own = options | {"checkpointlocation": str(tmp_path)} | changed
        task(batch=number, query=query)
        stream_writer(own).commit([sent(stream_writer(own)).write(iter(rows(*values)))], number)

    return run


def write_batch(options, batches, schema=SCHEMA):
    writer = BatchWriter(schema, options, False)
    writer.commit([sent(writer).write(iter(batches))])


def as_operator(options, work):
    with driver_client(WriteOptions(bootstrap=options["bootstrap"], topic=None)) as thread:
        thread.run(work)


def test_replay_of_an_empty_micro_batch_does_not_stop_the_stream(options, stream):
    stream(0)
    stream(0)
    stream(1, b"x", end=2)

    assert values_of(options) == [b"x"]


def test_input_of_another_query_does_not_prove_a_replay(stream):
    stream(0, b"of the first query")
    stream(1, b"later", end=2, query="second")

    with pytest.raises(InputChangedError):
        stream(0, b"other rows at equal offsets", query="second")


def test_newer_batch_in_another_topic_does_not_hide_a_gap(options, stream):
    stream(0, b"x", txnconsecutive="true")
    stream(1, b"y", txnconsecutive="true", topic=f"{options['topic']}-other")

    with pytest.raises(TargetChangedError):
        stream(2, b"z", txnconsecutive="true")


def test_stream_stops_if_its_progress_went_back(options, stream):
    stream(5, b"x")
    group, partition = f"exactlog-sink-{options['txnappid']}", TopicPartition(options["topic"], 0)
    as_operator(options, lambda client: client.commit_offsets(group, {partition: 3}))

    with pytest.raises(TargetChangedError):
        stream(5, b"x")
    assert values_of(options) == [b"x"]


def test_deleted_target_is_noticed_after_a_batch_for_another_topic(options, stream):
    stream(0, b"x")
    stream(1, b"y", topic=f"{options['topic']}-other")
    as_operator(options, lambda client: client.delete_topic(options["topic"]))

    with pytest.raises(TargetChangedError):
        stream(2, b"z")


def test_batch_job_cannot_reach_the_topic_of_a_stream_through_a_column(options, stream, task):
    stream(0, b"x")
    topic = options.pop("topic")
    schema = StructType().add("topic", "string").add("value", "binary")
    task(batch=None, query=None)

    with pytest.raises(TwoQueriesError):
        write_batch(options | {"txnversion": "0"}, [pa.record_batch({"topic": [topic], "value": [b"y"]})], schema)


def test_second_write_of_one_micro_batch_is_not_taken_for_a_replay(options, task):
    options |= {"txnversion": "0", "txninput": "the same files", "txnquery": QUERY}
    task(**{"spark.jobGroup.id": uuid.uuid4()})
    write_batch(options, rows(b"first"))

    with pytest.raises(InputChangedError):
        write_batch(options, rows(b"second"))

    task(**{"spark.jobGroup.id": uuid.uuid4()})  # The query has restarted.
    write_batch(options, rows(b"first"))
    assert values_of(options) == [b"first"]


@pytest.mark.parametrize("moment", ["before the rows", "before the commit", "never"])
def test_plain_write_commits_only_with_its_permit(options, task, tmp_path, monkeypatch, moment):
    task(batch=None, query=None)
    permit, send = CommitPermit.create(str(tmp_path)), StagedWrite.send
    del options["txnappid"]
    writer = sent(BatchWriter(SCHEMA, options | {PERMIT_OPTION: permit.folder}, False))
    results = [writer.write(iter(rows(b"x")))]
    if moment == "before the rows":
        permit.discard()
    elif moment == "before the commit":
        monkeypatch.setattr(StagedWrite, "send", lambda *arguments: (send(*arguments), permit.withdraw())[0])

    with nullcontext() if moment == "never" else pytest.raises(SparkFailedError):
        writer.commit(results)

    write_batch(options, rows(b"next"), SCHEMA)
    expected = ("committed", [b"next", b"x"]) if moment == "never" else (None, [b"next"])
    assert (permit.outcome(timeout_s=0), values_of(options)) == expected


def test_permit_is_created_after_a_cleaner_has_deleted_sparks_temporary_directory(tmp_path):
    permit = CommitPermit.create(str(tmp_path / "spark" / "files"))

    with permit.used():
        pass

    assert permit.outcome(timeout_s=0) == "committed"


def test_write_with_a_version_ignores_its_permit(options, task, tmp_path):
    task(batch=None, query=None)

    write_batch(options | {"txnversion": "1", PERMIT_OPTION: str(tmp_path / "withdrawn")}, rows(b"x"), SCHEMA)

    assert values_of(options) == [b"x"]


@pytest.mark.parametrize(
    ("error", "outcome"),
    [(OutcomeUnknownError("no response"), "unknown"), (TwoQueriesError("rejected"), "failed"), (OSError(), "unknown")],
)
def test_permit_has_the_outcome_of_a_failed_commit_and_none_while_it_runs(tmp_path, error, outcome):
    permit, seen = CommitPermit.create(str(tmp_path)), []

    def commit():
        with permit.used():
            seen.append(permit.outcome(timeout_s=0))
            raise error

    with pytest.raises(type(error)):
        commit()

    assert [*seen, permit.outcome(timeout_s=0)] == ["unknown", outcome]
