"""Every kind of topic, on every route that needs no JVM. `tests/pipeline/test_every_spark_route.py` has the others."""

import pytest

from exactlog.pipeline import Connection, load_files
from exactlog.pipeline.jobs.copy_creation import TargetCreator
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.testing import Broker
from tests.contract.routes.kinds import KINDS, redriven_headers
from tests.contract.routes.routes import Routes, run
from tests.contract.routes.table import ROUTES, check_pair, source_and_backup
from tests.registry.support import Api
from tests.security.least_privilege import grant, properties, secured_broker
from tests.support.generated_schemas import record
from tests.support.spark_in_process import SparkInProcess


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with source_and_backup(tmp_path_factory.mktemp("routes")) as found:
        yield found


@pytest.mark.sample(8)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("route", ROUTES)
def test_route_gives_the_same_data_or_names_the_cause(source, tmp_path, capsys, caplog, *, route, kind):
    take, causes = ROUTES[route]
    routes = Routes(*source, KINDS[kind], tmp_path)

    check_pair(routes, take, causes.get(kind), messages=lambda: capsys.readouterr().err + caplog.text)


@pytest.mark.parametrize("route", ["restore", "produce", "load"])
def test_redriven_record_names_its_new_topic_in_a_copy(source, tmp_path, route):
    broker, backup = source
    dump = tmp_path / "dump.jsonl"
    dump.write_bytes(run(broker, "consume", "orders", "-o", "jsonl").encode())

    if route == "restore":
        run(broker, "backup", "restore", backup, "--topic", "orders", "--as", route)
    elif route == "produce":
        run(broker, "produce", route, "--json", "--file", dump)
    else:
        load_files(SparkInProcess(), dump, bootstrap=broker.bootstrap_servers, topic=route)

    assert [each.headers for each in broker.records(route, 2)] == [(), redriven_headers(route)]


def start_copy(source, target):
    """Do what `pipeline copy` does before it starts its query."""
    read = parse_read_options(source.options() | {"topics": "payments"})
    TargetCreator(read, Connection(target.bootstrap_servers), None).create_missing()


@pytest.mark.parametrize("has_registry", [False, True], ids=["missing", "other"])
def test_restore_and_copy_warn_if_the_target_lacks_the_schema_of_an_id(source, tmp_path, capsys, caplog, has_registry):
    routes = Routes(*source, KINDS["registry"], tmp_path)
    with Broker(registry=has_registry) as target:
        if has_registry:
            assert Api(target.registry_url).register("fees-value", record("Fee", fee="long", cents="long")) == 1

        routes.topic_restore(target)
        start_copy(Connection(routes.source.bootstrap_servers), target)

    assert "schema ids of topic payments (1)" in capsys.readouterr().err
    assert "schema ids of topic payments (1)" in caplog.text


def test_copy_needs_no_right_to_the_schemas_of_its_source(caplog):
    with secured_broker() as secured, Broker() as target:
        for broker in (secured, target):
            broker.create_topic("payments")
        grant(secured, ["read topic @"], "payments")
        login = Connection.of({"bootstrap.servers": secured.bootstrap_servers, **properties(secured, "alice")})

        start_copy(login, target)

    assert [each for each in caplog.records if each.name == "exactlog.pipeline"] == []
