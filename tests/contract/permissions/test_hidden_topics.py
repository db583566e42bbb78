"""A job tells a hidden topic from a deleted one, and keeps its position there."""

from contextlib import closing

import pytest

from exactlog.client.denials import Visibility
from exactlog.errors import KafkaError
from exactlog.pipeline import Connection, export_delta, export_iceberg, export_parquet, export_topics
from exactlog.pipeline.event_journal.store_cache import OpenedStore, StoreAddress
from exactlog.pipeline.event_journal.topics import JournalTopics
from exactlog.pipeline.export.iceberg.catalog import open_catalog, table_address
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.source_factory import open_source
from tests.contract.permissions.jobs import READ, CopyOffsets, Export, JournalLag, Stream, StreamBeforeSpark42
from tests.support.spark_in_process import SparkInProcess

OTHER = "read topic @-out"
both_readers = pytest.mark.parametrize("kind", [Stream, StreamBeforeSpark42])


def delete_topic(job):
    with job.as_admin():
        job.command("topic delete @ --yes")
    job.messages.take()


def hidden_warnings(job):
    return [line for line in job.messages.take() if f"topic {job.name} is hidden" in line]


def test_only_an_id_tells_deleted_from_hidden_and_no_request_creates_a_topic(prepared, rights):
    job = prepared(Export)
    rights.grant(["read topic *", "create topic *"])
    with closing(open_source(parse_read_options(Connection.of(job.login).options()))) as source:
        source.extents()
        ids = {job.name: source.topic_ids[job.name], job.output: source.topic_ids[job.output], "missing": None}
        delete_topic(job)
        allowed = source.find_visibility(ids)
        rights.grant([])
        denied = source.find_visibility(ids)

    assert [allowed[name] for name in ids] == [Visibility.DELETED, Visibility.VISIBLE, Visibility.DELETED]
    assert [denied[name] for name in ids] == [Visibility.DELETED, Visibility.HIDDEN, Visibility.HIDDEN_OR_DELETED]


def test_copy_of_offsets_does_not_create_a_misspelled_topic(prepared):
    job = prepared(CopyOffsets)

    with job.as_admin():
        job.command(f"group copy-offsets @ misspelled --to {job.target.bootstrap_servers}")
        assert "misspelled" not in job.command("topic list")


@both_readers
def test_running_stream_warns_once_reads_its_other_topics_and_continues_exactly(prepared, rights, broker, kind):
    job = prepared(kind)
    rights.grant([READ, OTHER], job.name)
    job.run()
    rights.grant([OTHER], job.name)
    job.feed("hidden")
    for value in "ab":
        broker.produce(job.output, value)
        assert job.stream.run_batch()
    assert len(hidden_warnings(job)) == 1

    rights.grant([READ, OTHER], job.name)
    job.run()

    assert job.data() == ["old", "new", "a", "b", "hidden"]


@both_readers
def test_stream_that_fails_on_data_loss_stops_before_it_plans_a_batch(prepared, rights, kind):
    job = prepared(kind)
    rights.grant([READ], job.name)
    job.restart(failOnDataLoss=True).run_batch()
    rights.grant([], job.name)

    with pytest.raises(KafkaError, match="is hidden"):
        job.stream.run_batch()

    assert job.stream.planned == job.stream.committed


@both_readers
@pytest.mark.parametrize("is_deleted", [False, True])
def test_planned_batch_skips_a_hidden_topic_only_after_it_is_dropped_or_deleted(prepared, rights, kind, is_deleted):
    job = prepared(kind)
    rights.grant([OTHER], job.name)
    with pytest.raises(KafkaError) as caught:
        job.run()
    assert "for good" in caught.value.hint

    if is_deleted:
        delete_topic(job)
    else:
        job.restart(subscribePattern=job.output)
    job.run()

    assert job.data() == ["old"]
    assert not hidden_warnings(job)


def test_stream_before_spark_4_2_that_restarts_meanwhile_stops_until_its_batch_is_planned_again(prepared, rights):
    job = prepared(StreamBeforeSpark42)
    with job.as_admin():
        job.run()
    job.feed("hidden")

    for granted in ([OTHER], [READ, OTHER]):
        rights.grant(granted, job.name)
        with pytest.raises(KafkaError, match="planned a batch without its position"):
            job.restart().run_batch()
    job.stream.planned.pop()
    job.run()

    assert job.data() == ["old", "new", "hidden"]


def export_to_namespace(spark, *, target, bootstrap):
    catalog = f"sqlite:///{target}.db"
    with closing(open_catalog(table_address("lake.any", catalog))) as opened:
        opened.create_namespace_if_not_exists("lake", {"location": str(target)})
    export_topics(spark, pattern="n.*", target="lake", kind="iceberg", catalog=catalog, bootstrap=bootstrap)


@pytest.mark.parametrize(
    "export",
    [
        export_parquet,
        *(pytest.param(each, marks=pytest.mark.slow) for each in (export_delta, export_iceberg, export_to_namespace)),
    ],
)
def test_restarted_export_names_a_hidden_topic_but_not_a_deleted_one(prepared, rights, tmp_path, export):
    def run():
        export(SparkInProcess(), target=tmp_path / "lake", bootstrap=Connection.of(job.login))
        return len(hidden_warnings(job))

    job = prepared(Export)
    rights.grant([READ, OTHER], job.name)
    assert run() == 0
    rights.grant([OTHER], job.name)
    assert run() == 1
    delete_topic(job)
    assert run() == 0


def test_lag_and_sparks_replicator_name_a_hidden_topic_but_not_a_deleted_one(prepared):
    def run():
        job.run()
        topics = JournalTopics(parse_read_options(Connection.of(job.login).options()))
        with closing(OpenedStore(StoreAddress(url=job.database, segment_size=100, run_id="test"))) as store:
            topics.warn_of_hidden(store, topics.found())
        return len(set(hidden_warnings(job)))

    job = prepared(JournalLag)
    assert run() == 2
    delete_topic(job)
    assert run() == 0
