"""Real queries are restarted with their sources in another order."""

import re

import pytest

from exactlog.pipeline import exactly_once_sink, explain
from exactlog.testing import Broker

pytestmark = pytest.mark.peer

_NAMED_SOURCES = {
    "spark.sql.streaming.queryEvolution.enableSourceEvolution": "true",
    "spark.sql.streaming.offsetLog.formatVersion": "2",
}


@pytest.fixture
def broker():
    with Broker() as running:
        running.produce("web", "tea")
        running.produce("shop", "jam")
        yield running


def union(spark, broker, topics, *, is_named=False):
    def source(topic):
        reader = spark.readStream.name(topic) if is_named else spark.readStream
        return reader.format("exactlog").load(bootstrap=broker.bootstrap_servers, topics=topic, failOnDataLoss=False)

    return source(topics[0]).union(source(topics[1])).select("value")


def finish(writer, checkpoint):
    writer.trigger(availableNow=True).start(checkpointLocation=str(checkpoint)).awaitTermination()


def follow_hint(run, checkpoint):
    """Run with exchanged sources, and delete the files that the error names."""
    with pytest.raises(Exception, match="exchanged") as raised:
        run("shop", "web")
    error = explain(raised.value)
    assert error.code == "sources-changed"
    for name in re.findall(r"offsets/[.\w]*\w", error.hint):
        (checkpoint / name).unlink()
    for version in re.findall(r"version (\d+) below state", error.hint):
        for file in [*checkpoint.glob(f"state/**/{version}.*"), *checkpoint.glob(f"state/**/.{version}.*")]:
            file.unlink()


def test_hint_continues_a_query_whose_function_has_stored_the_state_of_the_rejected_batch(spark, broker, tmp_path):
    sink = exactly_once_sink(bootstrap=broker.bootstrap_servers, topic="counts", txn_app_id="counts")

    def write(rows, number):
        rows.collect()
        sink(rows, number)

    def run(*topics):
        counts = union(spark, broker, topics).groupBy("value").count()
        rows = counts.selectExpr("concat(string(value), ' ', count) AS value")
        finish(rows.writeStream.outputMode("update").foreachBatch(write), tmp_path)

    run("web", "shop")
    broker.produce("web", "tea")
    follow_hint(run, tmp_path)
    run("web", "shop")
    broker.produce("shop", "jam")
    run("web", "shop")

    assert sorted(record.value for record in broker.records("counts")) == [b"jam 1", b"jam 2", b"tea 1", b"tea 2"]


def test_plain_stream_rejects_exchanged_sources_and_continues_after_its_hint(spark, broker, tmp_path):
    def run(*topics):
        options = {"bootstrap": broker.bootstrap_servers, "topic": "all", "txnAppId": "all"}
        finish(union(spark, broker, topics).writeStream.format("exactlog").options(**options), tmp_path)

    run("web", "shop")
    broker.produce("web", "cup")
    follow_hint(run, tmp_path)
    run("web", "shop")

    assert sorted(record.value for record in broker.records("all")) == [b"cup", b"jam", b"tea"]


def test_named_sources_can_change_places(spark, broker, tmp_path):
    sink = exactly_once_sink(bootstrap=broker.bootstrap_servers, topic="all", txn_app_id="all")
    try:
        for name, value in _NAMED_SOURCES.items():
            spark.conf.set(name, value)
        for topics in (["web", "shop"], ["shop", "web"]):
            finish(union(spark, broker, topics, is_named=True).writeStream.foreachBatch(sink), tmp_path)
            broker.produce("web", "cup")
    finally:
        for name in _NAMED_SOURCES:
            spark.conf.unset(name)

    assert sorted(record.value for record in broker.records("all")) == [b"cup", b"jam", b"tea"]


@pytest.mark.parametrize("is_meant", [False, True])
def test_moved_topic_stops_the_query_and_each_way_of_its_hint_continues(spark, broker, tmp_path, is_meant):
    broker.produce("app", "pie")
    sink = exactly_once_sink(bootstrap=broker.bootstrap_servers, topic="all", txn_app_id="all")

    def run(first, second, **options):
        load = spark.readStream.format("exactlog").load
        rows = load(bootstrap=broker.bootstrap_servers, topics=first, **options)
        others = spark.readStream.format("exactlog").load(bootstrap=broker.bootstrap_servers, topics=second)
        finish(rows.union(others).select("value").writeStream.foreachBatch(sink), tmp_path)

    run("web,app", "shop")
    broker.produce("app", "bun")
    with pytest.raises(Exception, match="has dropped app") as raised:
        run("web", "app,shop")
    for name in re.findall(r"offsets/[.\w]*\w", explain(raised.value).hint):
        (tmp_path / name).unlink()
    if is_meant:
        run("web", "app,shop", releaseTopics="app")
    else:
        run("web,app", "shop")

    written = sorted(record.value for record in broker.records("all"))
    assert written == [b"bun", b"jam", *[b"pie"] * (1 + is_meant), b"tea"]
