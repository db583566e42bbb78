import json
import shutil

import pytest

from exactlog.cli.main import main
from exactlog.node.config import load_config
from exactlog.testing import Broker
from tests.registry.support import Api, record, reference

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("registry")]


@pytest.fixture
def run(broker, capsys, monkeypatch):
    """Return a function that runs `exactlog schema`, and returns its exit code with its output or its error."""
    monkeypatch.setenv("EXACTLOG_REGISTRY", broker.registry_url)

    def run_main(*arguments):
        code = main(["schema", *map(str, arguments)])
        captured = capsys.readouterr()
        return code, captured.err if code else captured.out

    return run_main


def saved(path, schema, encoding="utf-8"):
    text = schema if isinstance(schema, str) else json.dumps(schema, indent=2, ensure_ascii=False)
    path.write_text(text, encoding=encoding, newline="\r\n")
    return path


def test_schema_is_registered_listed_and_shown(run, name, tmp_path):
    schema = {**record(name), "doc": "Größe"}

    results = [run("register", name, saved(tmp_path / "a.json", schema, each)) for each in ("utf-8-sig", "utf-16")]

    summary = json.loads(results[0][1])
    assert (results[0], summary) == (results[1], {"subject": name, "version": 1, "id": summary["id"], "type": "AVRO"})
    assert json.loads(run("list", name)[1]) == [summary]
    assert summary in json.loads(run("list")[1])
    assert json.loads(run("show", name)[1]) == json.loads(run("show", "--id", summary["id"])[1]) == schema
    assert json.loads(run("show", name, "--version", 1, "--output", "json")[1])["id"] == summary["id"]


def test_exit_code_tells_incompatible_from_invalid_and_missing(run, name, tmp_path):
    run("register", name, saved(tmp_path / "old.avsc", record("Order")))
    breaking = saved(tmp_path / "breaking.avsc", record("Order", price="int"))

    for command in ("check", "register"):
        code, error = run(command, name, breaking)
        assert (code, "Order.price" in error) == (4, True)
        assert run(command, name, saved(tmp_path / "invalid.avsc", record("Order", price="money")))[0] == 2
    assert run("check", name, saved(tmp_path / "new.avsc", record("Order", "price")))[0] == 0
    assert [run("show", name, "--version", 2)[0], run("list", f"{name}-none")[0], run("show")[0]] == [3, 3, 2]


def test_type_comes_from_the_file_and_references_from_the_option(run, name, tmp_path):
    money = saved(tmp_path / "money.proto", 'syntax = "proto3";\nmessage Money { int64 cents = 1; }\n')
    order = saved(tmp_path / "order", 'syntax = "proto3";\nimport "money.proto";\nmessage Order { Money total = 1; }\n')
    run("register", f"{name}-money", money)

    assert run("register", name, order)[0] == 2
    assert json.loads(run("register", name, order, "--reference", f"money.proto={name}-money")[1])["type"] == "PROTOBUF"
    assert run("show", name)[1] == order.read_text()
    assert json.loads(run("register", f"{name}-j", saved(tmp_path / "j.json", {"type": "object"}))[1])["type"] == "JSON"
    assert run("register", f"{name}-x", saved(tmp_path / "x.json", {"type": "string"}))[0] == 2


def test_copy_keeps_ids_versions_guids_deletions_and_levels(run):
    with Broker(registry=True) as old, Broker(registry=True) as new:
        source, target = Api(old.registry_url), Api(new.registry_url)
        source.register("purged", record("Purged"))
        source.purge("purged")
        source("PUT", "/config", {"compatibility": "NONE"})
        source.register("z/address", record("Address"))
        for schema in (record("Order", to="Address"), record("Order", a="int"), record("Order", b="int")):
            source.register("orders-value", schema, references=[reference("Address", "z/address")])
        source("DELETE", "/subjects/orders-value/versions/1")
        source.register("gone", record("Gone"))
        source("DELETE", "/subjects/gone")
        arguments = ("copy", "--registry", old.registry_url, "--to", new.registry_url)
        assert (run(*arguments, "--dry-run")[0], target.get("/schemas?deleted=true")) == (0, [])

        first, again = run(*arguments), run(*arguments)

        assert (first[0], {step["change"] for step in json.loads(again[1])}) == (0, {"present"})
        assert target.get("/schemas?deleted=true") == source.get("/schemas?deleted=true")
        assert target.get("/config/orders-value") == {"compatibilityLevel": "NONE"}
        assert target.register("orders-value", record("Order", c="int")) == 7


@pytest.mark.parametrize("fate", ["purged", "lost", "not copied"])
def test_target_of_a_copy_never_assigns_an_id_that_the_source_has_used(run, tmp_path, fate):
    with Broker(tmp_path / "old", registry=True) as old:
        Api(old.registry_url).register("kept", record("Kept"))
    shutil.copytree(tmp_path / "old", tmp_path / "restored")
    with Broker(tmp_path / "old", registry=True) as old:
        used = Api(old.registry_url).register("other", record("Other"))
        if fate == "purged":
            Api(old.registry_url).purge("other")
    with (
        Broker(tmp_path / ("restored" if fate == "lost" else "old"), registry=True) as old,
        Broker(registry=True) as new,
    ):
        target, arguments = (
            Api(new.registry_url),
            ("copy", "kept", "--registry", old.registry_url, "--to", new.registry_url),
        )

        first, again = run(*arguments), run(*arguments)

        assert (first[0], [step["change"] for step in json.loads(again[1])]) == (0, ["present"])
        assert (target.get("/subjects"), target("GET", f"/schemas/ids/{used}").error) == (["kept"], 40403)
        assert target.register("new", record("New")) > used


def test_numbers_keep_all_their_digits(run, name, tmp_path):
    texts = [f'{{\n  "maximum": 1234567890123456789{end},\n  "enum": []\n}}\n' for end in ("0.12", "1.99")]

    ids = [json.loads(run("register", name, saved(tmp_path / "a", each), "--type", "json")[1])["id"] for each in texts]

    assert [run("show", "--id", each)[1] for each in ids] == texts


def test_variables_of_the_command_are_not_settings_of_a_broker():
    names = ("EXACTLOG_REGISTRY", "EXACTLOG_REGISTRY_LOGIN", "EXACTLOG_TO_REGISTRY")

    assert load_config(environment=dict.fromkeys(names, "a:b")) == load_config()


@pytest.mark.parametrize("subject", ["orders-value", "other"])
def test_copy_changes_nothing_if_the_target_uses_an_id_for_another_schema(run, subject):
    with Broker(registry=True) as old, Broker(registry=True) as new:
        Api(old.registry_url).register("orders-value", record("Order"))
        Api(old.registry_url).register("a", record("A"))
        Api(new.registry_url).register(subject, record("Other"))

        assert run("copy", "--registry", old.registry_url, "--to", new.registry_url)[0] == 4
        assert Api(new.registry_url).get("/subjects") == [subject]


def test_versions_are_compared_configured_and_deleted(run, api, name):
    first = api.register(name, record(name, "a"))
    api.register(name, record(name, "b"))

    changed = [line.split() for line in run("diff", name)[1].splitlines()[2:] if line[0] in "+-"]
    assert changed == [["-", '"name":', '"a",'], ["+", '"name":', '"b",']]
    run("config", name, "--level", "full", "--policy", "lenient")
    assert json.loads(run("config", name)[1]) == {"subject": name, "level": "FULL", "policy": "LENIENT"}
    with Broker(registry=True) as target:
        run("copy", name, "--to", target.registry_url)
        assert Api(target.registry_url).get(f"/config/{name}") == api.get(f"/config/{name}")
    assert "--yes" in run("delete", name)[1]
    assert json.loads(run("delete", name, "--version", 1, "--yes")[1])["deleted"] == [1]
    assert api("GET", f"/schemas/ids/{first}").status == 200
    assert json.loads(run("delete", name, "--permanent", "--yes")[1])["deleted"] == [1, 2]
    assert api("GET", f"/schemas/ids/{first}").error == 40403
