"""Each Spark job works with the ACLs that docs/reference/acls.md lists, and names one that is missing."""

import asyncio
import json

import pytest

from exactlog.cli.main import main
from exactlog.client import ClientSettings
from exactlog.journal import Journals
from exactlog.pipeline import Connection
from tests.security.least_privilege import assert_names, grant, new_name, properties, secured_broker

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("spark-least-privilege")]

READ = ["read topic @"]
WRITE = ["write topic @-out", "read topic @-out", "write id exactlog-sink-*"]
WRITE_ONCE = [*WRITE, "read group exactlog-sink-*"]
LOAD = "load DIR/rows.jsonl @-out"
JOBS = {
    "sql --topic @ SELECT*FROM`@`": READ,
    "export --topic @ --target DIR/table --format parquet": READ,
    "replicate-journal --topic @ --store sqlite:DIR/store.db --checkpoint DIR/checkpoint": READ,
    LOAD: WRITE_ONCE,
    "copy --topic @ --to BROKER --target-topic @-out --id @ --checkpoint DIR/checkpoint": [*READ, *WRITE_ONCE],
}


@pytest.fixture(scope="module")
def broker():
    with secured_broker() as running:
        yield running


@pytest.fixture
def run(broker, capfd, tmp_path):
    def run_as(user, line, name):
        """Return the exit code and all output."""
        line = line.replace("@", name).replace("DIR", str(tmp_path)).replace("BROKER", broker.bootstrap_servers)
        code = main([*(f"-X{key}={value}" for key, value in properties(broker, user).items()), *line.split()])
        return code, "".join(capfd.readouterr())

    return run_as


@pytest.fixture
def name(broker, run, tmp_path):
    """The name of a topic with one event. The topic with the suffix `-out` is empty."""
    topic = new_name()

    async def append():
        settings = ClientSettings(properties=properties(broker, "admin"))
        async with Journals.open(f"kafka://{broker.bootstrap_servers}", client_settings=settings) as journals:
            await journals[topic, "a"].append([1])

    asyncio.run(append())
    assert run("admin", "topic create @-out", topic)[0] == 0
    (tmp_path / "rows.jsonl").write_text(json.dumps({"a": 1}))
    return topic


@pytest.mark.parametrize("job", JOBS, ids=lambda job: job.split()[0])
def test_job_succeeds_with_exactly_its_rights(spark, broker, run, name, job):
    if job.startswith("copy"):  # it rejects a topic of event journals
        name = new_name()
        for line in ("topic create @", "topic create @-out", "produce @ a"):
            assert run("admin", line, name)[0] == 0
    grant(broker, JOBS[job], name)

    code, output = run("alice", f"pipeline {job}", name)

    assert code == 0, output
    assert len(run("admin", "consume @-out -o jsonl", name)[1].split('"offset"')) - 1 == ("@-out" in job)


@pytest.mark.parametrize("missing", WRITE_ONCE)
def test_load_names_each_missing_right_and_writes_nothing(spark, broker, run, name, missing):
    grant(broker, [right for right in WRITE_ONCE if right != missing], name)

    code, output = run("alice", f"pipeline {LOAD}", name)

    assert code == 5, output
    assert_names(output, missing, name)
    assert '"offset"' not in run("admin", "consume @-out -o jsonl", name)[1]


def test_data_source_reads_and_writes_with_exactly_its_rights(spark, broker, run, name):
    grant(broker, [*READ, *WRITE], name)
    options = Connection.of(properties(broker, "alice")).options()

    records = spark.read.format("exactlog").options(**options, subscribe=name).load().select("key", "value")
    records.write.format("exactlog").options(**options, topic=f"{name}-out").mode("append").save()

    assert run("admin", "consume @-out -o jsonl", name)[1].count('"offset"') == 1
