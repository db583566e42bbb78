"""A job uses the master that Spark was started with."""

from contextlib import nullcontext

import pytest
from pyspark import SparkContext

from exactlog.cli.commands import pipeline_load
from exactlog.cli.main import main
from exactlog.pipeline import tasks
from exactlog.pipeline.load import job  # noqa: F401  it must not be imported while `SparkTasks` is replaced
from exactlog.pipeline.spark import spark_session
from exactlog.testing import Broker
from tests.support.local_tasks import LocalTasks


@pytest.mark.parametrize(
    ("arguments", "master"),
    [
        ("pyspark-shell", "local[*]"),
        ("--master yarn pyspark-shell", "yarn"),
        ("'--master' 'local[2, 4]' pyspark-shell", "local[2, 4]"),
        ("--conf spark.master=local[3] pyspark-shell", "local[3]"),
    ],
)
def test_session_takes_the_master_of_the_submit_arguments(monkeypatch, arguments, master):
    monkeypatch.setenv("PYSPARK_SUBMIT_ARGS", arguments)
    monkeypatch.setattr(SparkContext, "_active_spark_context", None)
    monkeypatch.setattr(spark_session, "require_java", lambda _: None)
    monkeypatch.setattr(spark_session, "_start", lambda chosen, *_: chosen)

    assert (spark_session.session(), spark_session.session("local")) == (master, "local")


@pytest.mark.parametrize(
    ("master", "cores"), [("local", 1), ("local[5]", 5), ("local[3, 4]", 3), ("local-cluster[2,3,1024]", 6)]
)
def test_local_master_states_its_cores(master, cores):
    assert spark_session._local_cores(master) == cores


def test_load_under_spark_submit_runs_in_its_session(tmp_path, monkeypatch):
    masters = []

    def running(_settings, options):
        masters.append(options.master)
        return nullcontext((None, None))

    monkeypatch.setenv("PYSPARK_GATEWAY_PORT", "1")
    monkeypatch.setattr(pipeline_load, "running", running)
    monkeypatch.setattr(tasks, "SparkTasks", lambda _: LocalTasks())
    (tmp_path / "a.jsonl").write_text("1")
    with Broker(config={"in.memory": True}) as broker:
        assert main(["-b", broker.bootstrap_servers, "pipeline", "load", str(tmp_path), "t"]) == 0

    assert masters == [None]
