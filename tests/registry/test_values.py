"""Values with schema ids in `consume`, `produce`, `load`, HTTP reads, the console and reads of a directory."""

import io
import json
import sys
from datetime import UTC, datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyspark.sql.types import DecimalType, StructType

from demo.ports import reserve_ports
from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.main import main
from exactlog.client.registry import RegistryError
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.schemas.framing import id_prefix
from exactlog.pipeline.read.batch_reader import BatchReader
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.row_layout import default_schema
from exactlog.testing import Broker
from tests.http.support import Http
from tests.registry.support import PARCELS, Api, produce, reference
from tests.support.generated_schemas import avro, decimal_type, logical, record
from tests.support.waiting import wait_until

ORDER = record(id="long", total=decimal_type(9, 2), note=(["null", "string"], {"default": None}))
PROTO = """syntax = "proto3"; import "part.proto"; import "google/protobuf/timestamp.proto";
message Unused {} message Event { Part part = 1; google.protobuf.Timestamp at = 2; map<int32, bool> flags = 3; }"""
EVENT = bytes.fromhex("0202 0a020807 1202083c 1a0408011001")


@pytest.fixture
def run(broker, capsys, monkeypatch):
    def run_main(*arguments, stdin="", registry=broker.registry_url):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin.encode())))
        code = main([*map(str, arguments), "-b", broker.bootstrap_servers, "--registry", registry])
        return code, *capsys.readouterr()

    return run_main


@pytest.fixture
def orders(broker, api, name):
    """A topic with an Avro value, a truncated one, a tombstone and plain text."""
    broker.create_topic(name)
    value = avro(ORDER, {"id": 1, "total": Decimal("12.50"), "note": "<b>"}, api.register(f"{name}-value", ORDER))
    produce(broker, name, *map(NewRecord, (value, value[:-1], None, b"text")))
    return name


def read(schema, **options):
    reader = BatchReader(schema, options)
    return [row for part in reader.partitions() for batch in reader.read(part) for row in batch.to_pylist()]


def test_consume_prints_json_and_leaves_other_values_unchanged(run, orders):
    code, out, err = run("consume", orders, "-o", "jsonl")
    good, bad, tombstone, text = (json.loads(line)["value"] for line in out.splitlines())
    assert (code, good, tombstone, text) == (0, '{"id":1,"total":12.50,"note":"<b>"}', None, "text")
    assert "total" not in bad
    assert "value at offset 1" in err


def test_consume_fails_if_the_registry_is_down_and_hides_the_password(run, orders):
    url = f"http://ann:secret@127.0.0.1:{reserve_ports(1)[0]}"
    code, out, err = run("consume", orders, "--timeout", "1s", "-o", "jsonl", registry=url)
    assert (code, out, json.loads(err)["error"]["code"]) == (ExitCode.UNAVAILABLE, "", "registry-unavailable")
    assert "secret" not in err


@pytest.mark.slow
def test_group_does_not_commit_a_record_that_it_could_not_decode(run, orders):
    down = f"http://127.0.0.1:{reserve_ports(1)[0]}"
    assert run("consume", orders, "-g", orders, "--timeout", "5s", registry=down)[0] == ExitCode.UNAVAILABLE
    assert run("consume", orders, "-g", orders, "-n", 1, "--format", "%o")[1] == "0"


@pytest.mark.slow
def test_undeclared_json_properties_become_columns(broker, api, name):
    item = {"properties": {"a": {"type": "integer"}}}
    members = {"items": {"items": item}, "by": {"type": "object", "additionalProperties": item}, "free": {}}
    prefix = id_prefix(api.register(f"{name}-value", {"properties": members}, schemaType="JSON"))
    broker.create_topic(name)
    value = b'{"items": [{"a": 1.5, "b": true}], "by": {"k": {"c": 1}}, "free": {"x": 1}, "new": "text", "no": null}'
    produce(broker, name, NewRecord(prefix + value), NewRecord(prefix + b"{"))
    options = parse_read_options({"bootstrap": broker.bootstrap_servers, "topics": name, "valueSchema": "registry"})
    assert default_schema(options).replace("`", "").split(", ")[:5] == [
        "items array<struct<a:bigint,b:boolean>>",
        "by map<string,struct<a:bigint,c:bigint>>",
        "free string",
        "new string",
        "_corrupt_record binary",
    ]


@pytest.mark.peer
def test_topic_on_apache_kafka_is_written_and_read_with_this_registry(apache_kafka, broker, api, name, tmp_path):
    api.register(f"{name}-value", ORDER)
    (tmp_path / "rows.jsonl").write_text('{"id": 1, "total": 12.5}')
    address = ["-b", apache_kafka.bootstrap_servers]
    assert main(["topic", "create", name, *address]) == 0
    assert (
        main(["pipeline", "load", str(tmp_path / "rows.jsonl"), name, "--registry", broker.registry_url, *address]) == 0
    )
    columns = StructType().add("total", DecimalType(9, 2)).add("_corrupt_record", "binary")
    options = {"kafka.bootstrap.servers": address[1], "subscribe": name, "schema.registry.url": broker.registry_url}
    wait_until(lambda: read(columns, valueSchema="registry", **options))
    assert read(columns, valueSchema="registry", **options) == [{"total": Decimal("12.50"), "_corrupt_record": None}]


def test_url_of_another_server_is_an_error_and_not_an_unknown_id(broker, orders):
    options = {"bootstrap": broker.bootstrap_servers, "schema.registry.url": f"{broker.registry_url}/api/v1"}
    with pytest.raises(RegistryError):
        read(StructType().add("id", "long"), topics=orders, valueSchema="id BIGINT", **options)


def test_produce_writes_avro_and_rejects_a_row_that_does_not_fit(run, name, tmp_path):
    (tmp_path / "value.avsc").write_text(json.dumps(ORDER), encoding="utf-16")
    (tmp_path / "key.avsc").write_text('"string"')
    schemas = ("--value-schema", tmp_path / "value.avsc", "--key-schema", tmp_path / "key.avsc")
    assert run("produce", name, stdin="{}")[0] == ExitCode.NOT_FOUND
    assert run("produce", name, "-K", ";", "-Z", *schemas, stdin='a;{"id": 1, "total": 0.1}\nb;\n')[0] == 0
    code, _, err = run("produce", name, "--format", "csv", stdin="id,total\n2,1.234\n")
    assert (code, "line 2" in err, "field total" in err) == (ExitCode.USAGE, True, True)
    assert run("consume", name, "--format", r"%k=%v\n")[1] == 'a={"id":1,"total":0.10,"note":null}\nb=\n'


@pytest.mark.slow
def test_load_derives_a_schema_from_parquet_and_uses_it_for_csv(run, name, tmp_path):
    at = pa.array([datetime(2024, 1, 15, tzinfo=UTC)], pa.timestamp("ns", "UTC"))
    pq.write_table(pa.table({"price": [Decimal("1.50")], "at": at, "tags": [["a", None]]}), tmp_path / "a.parquet")
    (tmp_path / "b.csv").write_text("price;at\n2,25;2024-02-01 10:00:00\n3;\n")
    for arguments in (["a.parquet"], ["b.csv", "--decimal-comma"], ["a.parquet"]):
        code, _, err = run("pipeline", "load", tmp_path / arguments[0], name, *arguments[1:])
        assert code == 0, err
    assert run("consume", name, "-o", "raw")[1].splitlines() == [
        '{"price":1.50,"at":"2024-01-15T00:00:00Z","tags":["a",null]}',
        '{"price":2.25,"at":"2024-02-01T10:00:00Z","tags":null}',
        '{"price":3.00,"at":null,"tags":null}',
    ]


def test_http_reads_and_the_console_show_the_json(broker, orders):
    http = Http(broker.http_url)
    good, bad, *others = http.read(orders).json["records"]
    assert good["decoded_value"]["json"] == {"id": 1, "total": 12.5, "note": "<b>"}
    assert (bad["decoded_value"]["json"], "not valid Avro" in bad["decoded_value"]["error"]) == (None, True)
    assert not any("decoded_value" in each or "decoded_key" in each for each in others)
    produce(broker, orders, NewRecord(id_prefix(999_999)))
    assert "no such schema" in http.read(orders).json["records"][-1]["decoded_value"]["error"]
    assert http.get(f"topics/{orders}/records?order=oldest").json["records"][0] == good
    for path in ("", "/record?partition=0&offset=0"):
        page = http.get(f"/topics/{orders}{path}").body.decode()
        assert all(text in page for text in ("12.50", "&lt;b&gt;", f"schema {good['decoded_value']['schema_id']}"))


@pytest.mark.slow
def test_protobuf_with_references_is_decoded_over_http_and_from_the_stored_text(broker, api, run, name):
    broker.create_topic(name)
    api.register(f"{name}-part", 'syntax = "proto3"; message Part { uint64 n = 1; }', schemaType="PROTOBUF")
    references = [reference("part.proto", f"{name}-part")]
    schema_id = api.register(f"{name}-value", PROTO, schemaType="PROTOBUF", references=references)
    produce(broker, name, NewRecord(id_prefix(schema_id) + EVENT))
    expected = {"part": {"n": 7}, "at": "1970-01-01T00:01:00Z", "flags": {"1": True}}
    assert json.loads(run("consume", name, "-o", "raw")[1]) == expected
    assert Http(broker.http_url).read(name).json["records"][0]["decoded_value"]["json"] == expected
    options = parse_read_options({"bootstrap": broker.bootstrap_servers, "topics": name, "valueSchema": "registry"})
    assert default_schema(options).startswith("`part` struct<`n`:decimal(20,0)>, `at` timestamp, `flags` map<")


@pytest.mark.slow
def test_directory_and_backup_are_read_with_their_own_schemas(tmp_path):
    key_schema, schema = record("Key", id="int"), record(day=logical("date", "int"))
    with Broker(registry=True, data_dir=tmp_path / "data") as broker:
        api = Api(broker.registry_url)
        broker.create_topic("days")
        key = avro(key_schema, {"id": 5}, api.register("days-key", key_schema))
        value = avro(schema, {"day": 1}, api.register("shop.Day", schema))
        produce(broker, "days", NewRecord(value, key), NewRecord(value, b"text"))
    assert main(["backup", "create", (tmp_path / "backup").as_uri(), "--data-dir", str(tmp_path / "data")]) == 0
    columns = StructType().add("day", "date").add("_corrupt_record", "binary")
    columns.add("key", StructType().add("id", "integer")).add("_corrupt_key", "binary")
    for path in ("data", "data/topic=days-part=0", "backup"):
        options = {"path": str(tmp_path / path), "topics": "days", "valueSchema": "registry", "keySchema": "registry"}
        ddl = default_schema(parse_read_options(options))
        assert ddl.startswith("`day` date, `_corrupt_record` binary, `key` struct<`id`:int>, `_corrupt_key` binary")
        rows = [(str(row["day"]), row["key"], row["_corrupt_key"]) for row in read(columns, **options)]
        assert rows == [("1970-01-02", {"id": 5}, None), ("1970-01-02", {"id": None}, b"text")]


@pytest.mark.parametrize("kind", ["PROTOBUF", "JSON"])
def test_produce_writes_the_other_formats_and_keys_with_their_latest_schema(run, api, name, tmp_path, kind):
    (tmp_path / "schema").write_text(PARCELS[kind], encoding="utf-8-sig")
    api.register(f"{name}-key", '"long"')
    value = '{"grams":5,"state":"LOST","note":"a"}'
    assert (
        run(
            "produce", name, "--value-schema", tmp_path / "schema", "--key-schema", "latest", "--key", "07", stdin=value
        )[0]
        == 0
    )
    assert "field state" in run("produce", name, stdin='{"state": "GONE"}')[2]
    assert run("consume", name, "--format", "%k=%v")[1] == f"7={value}"


def test_produce_warns_of_plain_keys_only_if_the_keys_have_a_schema(run, api, name):
    api.register(f"{name}-value", '"long"')
    assert "--key-schema" not in run("produce", name, 1, "-k", "a")[2]
    api.register(f"{name}-key", '"string"')
    assert "--key-schema latest" in run("produce", name, 1, "-k", "a")[2]
    assert run("produce", name, 1, "-k", "a", "--key-schema", "latest")[2] == ""
    assert run("produce", name, 1)[2] == ""


def test_missing_and_used_references_say_what_to_do(run, api, name, tmp_path):
    (tmp_path / "a.json").write_text('{"$ref": "part"}')
    register = ("schema", "register", name, tmp_path / "a.json")
    assert "--reference NAME=SUBJECT" in run(*register)[2]
    api.register(f"{name}-part", {"type": "object"}, schemaType="JSON")
    schema_id = json.loads(run(*register, "--reference", f"part={name}-part")[1])["id"]
    assert f"/schemas/ids/{schema_id}/versions" in run("schema", "delete", f"{name}-part", "--yes")[2]


@pytest.mark.parametrize("kind", ["PROTOBUF", "JSON"])
def test_csv_cells_take_the_types_of_the_schema(run, api, name, kind):
    types = {"zip": "string", "n": "integer", "rank": ["integer", "null"], "ok": "boolean"}
    schemas = {
        "JSON": {"type": "object", "properties": {field: {"type": each} for field, each in types.items()}},
        "PROTOBUF": 'syntax = "proto3"; message M { string zip=1; int32 n=2; optional int32 rank=3; bool ok=4; }',
    }
    api.register(f"{name}-value", schemas[kind], schemaType=kind)
    assert run("produce", name, "--format", "csv", stdin="zip,n,rank,ok\n10,12,,TRUE\n")[0] == 0
    assert "field n" in run("produce", name, "--format", "csv", stdin="zip,n\n10,\n")[2]
    assert run("consume", name, "--format", "%v")[1] == '{"zip":"10","n":12,"rank":null,"ok":true}'
