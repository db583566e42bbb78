import base64
import hashlib
import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import UUID

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from exactlog.core.model.errors import ConfigError
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.core.schemas.limits import REFERENCES_MAX, SCHEMA_BYTES_MAX, SCHEMA_DEPTH_MAX
from exactlog.testing import Broker
from tests.registry.support import Api, body, record, reference
from tests.support.raw_client import RawClient

pytestmark = pytest.mark.xdist_group("registry")


def test_registered_schema_is_found_by_every_route(api, name):
    text = json.dumps(record(name, item="string"), separators=(",", ":"))
    guid = str(UUID(bytes=hashlib.md5(text.encode()).digest()))

    registered = api.try_register(name, record(name, item="string"), references=[], metadata=None, ruleSet=None).json

    schema_id, schema = registered["id"], {"guid": guid, "schemaType": "AVRO", "schema": text}
    assert registered == {"subject": name, "version": 1, "id": schema_id, **schema, "deleted": False}
    assert api.get(f"/schemas/ids/{schema_id}") == api.get(f"/schemas/guids/{guid}") == {"id": schema_id, **schema}
    for version in ("1", "latest", "-1"):
        assert api.get(f"/subjects/{name}/versions/{version}") == registered
    assert api("POST", f"/subjects/{name}?normalize=False&deleted=False", body(text)).json == registered
    assert api.get(f"/schemas?subjectPrefix={name}&latestOnly=true") == [registered]
    assert api("GET", f"/schemas/ids/{schema_id}/schema").text == text
    assert api("GET", f"/subjects/{name}/versions/1/schema").text == text
    assert api.get(f"/schemas/ids/{schema_id}/subjects") == api.get(f"/subjects?subjectPrefix={name}") == [name]
    assert api.get(f"/schemas/ids/{schema_id}/versions") == [{"subject": name, "version": 1}]
    assert api.get("/schemas/types") == ["AVRO", "JSON", "PROTOBUF"]


def test_other_spelling_of_a_schema_has_the_same_id_in_every_subject(api, name):
    first = {"type": "record", "namespace": "shop", "name": name, "fields": [{"name": "a", "type": "int"}]}
    second = {"fields": [{"type": {"type": "int"}, "name": "a"}], "name": f"shop.{name}", "type": "record"}

    ids = [api.register(subject, each) for subject in (name, f"dir/{name}.avsc") for each in (second, first)]

    assert len(set(ids)) == 1
    assert api.get(f"/subjects/{name}/versions") == api.get(f"/subjects/dir%2F{name}.avsc/versions") == [1]
    assert api.register(name, {**first, "doc": "differs"}) != ids[0]


def test_concurrent_registrations_get_one_id_for_each_schema(api, name):
    with ThreadPoolExecutor(8) as threads:
        ids = list(threads.map(lambda index: api.register(name, record(name, f"f{index % 4}")), range(16)))

    assert ids == ids[:4] * 4
    assert len(set(ids)) == 4
    assert api.get(f"/subjects/{name}/versions?offset=1&limit=2") == [2, 3]


def test_incompatible_schema_is_rejected_with_the_name_of_the_field(api, name):
    api.register(name, record("Order", item="string"))
    wider = record("Order", item="string", price="long")

    rejected = api.try_register(name, wider)
    checked = api("POST", f"/compatibility/subjects/{name}/versions/latest?verbose=True", body(wider)).json

    assert (rejected.error, "Order.price" in rejected.message) == (40901, True)
    assert (checked["is_compatible"], "Order.price" in checked["messages"][0]) == (False, True)
    assert api.get(f"/subjects/{name}/versions") == [1]
    assert api("POST", f"/compatibility/subjects/{name}-new/versions/latest", body(wider)).json["is_compatible"]


@pytest.mark.parametrize(
    ("level", "accepted"),
    [
        ("NONE", {"long", "int", "required", "bool"}),
        ("BACKWARD", {"long", "required"}),
        ("BACKWARD_TRANSITIVE", {"long"}),
        ("FORWARD", {"required"}),
        ("FORWARD_TRANSITIVE", {"required"}),
        ("FULL", {"required"}),
        ("FULL_TRANSITIVE", set()),
    ],
)
def test_level_decides_the_direction_and_the_versions(api, name, level, accepted):
    api.register(name, record("R", a="int"))
    api.register(name, record("R", "b", a="int"))
    candidates = {
        "long": record("R", "b", a="long"),
        "int": '"int"',
        "required": record("R", a="int", b="int"),
        "bool": record("R", a="boolean"),
    }

    assert api("PUT", f"/config/{name}", {"compatibility": level.lower()}).json == {"compatibility": level}

    path = f"/compatibility/subjects/{name}/versions"
    assert {key for key, each in candidates.items() if api("POST", path, body(each)).json["is_compatible"]} == accepted


def test_level_and_mode_of_a_subject_fall_back_to_the_registry(api, name):
    assert [api("GET", f"/{root}/{name}").error for root in ("config", "mode")] == [40408, 40409]
    assert api.get(f"/config/{name}?defaultToGlobal=true") == api.get("/config") == {"compatibilityLevel": "BACKWARD"}
    assert api.get(f"/mode/{name}?defaultToGlobal=true") == api.get("/mode") == {"mode": "READWRITE"}
    api("PUT", f"/config/{name}", {"compatibility": "FULL"})

    assert api("DELETE", f"/config/{name}").json == {"compatibilityLevel": "FULL"}
    assert api("GET", f"/config/{name}").error == 40408


def test_soft_deleted_version_stays_readable_and_numbering_continues(api, name):
    first, second = api.register(name, record(name)), api.register(name, record(name, "a"))
    path = f"/subjects/{name}/versions/2"

    assert api("DELETE", f"{path}?permanent=true").error == 40407
    assert api("DELETE", f"/subjects/{name}/versions/latest").json == 2

    assert (api("DELETE", path).error, api("GET", path).error) == (40406, 40402)
    assert api.get(f"{path}?deleted=true")["id"] == api.get(f"/schemas/ids/{second}")["id"] == second
    assert api.get(f"/subjects/{name}/versions/latest")["id"] == first
    again = api.try_register(name, record(name, "a")).json
    assert (again["version"], again["id"]) == (3, second)


def test_subject_is_deleted_softly_and_then_permanently(api, name):
    schema_id, path = api.register(name, record(name)), f"/subjects/{name}"
    api("PUT", f"/config/{name}", {"compatibility": "NONE"})

    assert api("DELETE", f"{path}?permanent=true").error == 40405
    assert api("DELETE", path).json == [1]
    assert (api("DELETE", path).error, api("GET", f"{path}/versions").error) == (40404, 40401)
    assert api("GET", f"/config/{name}").error == 40408
    assert [api.get(f"/subjects?subjectPrefix={name}&deleted={flag}") for flag in (False, True)] == [[], [name]]
    assert api("DELETE", f"{path}?permanent=true").json == [1]

    assert (api("DELETE", path).error, api("GET", f"/schemas/ids/{schema_id}").error) == (40401, 40403)
    assert api.register(name, record(name)) > schema_id


def test_referenced_version_outlives_every_schema_that_needs_it(api, name):
    api.register(name, record("Address", city="string"))
    user = api.register(f"{name}-user", record(name, home="Address"), references=[reference("Address", name, -1)])

    assert api.get(f"/schemas/ids/{user}")["references"] == [reference("Address", name)]
    assert api.get(f"/subjects/{name}/versions/1/referencedby") == [user]
    assert api("DELETE", f"/subjects/{name}").error == 42206
    api("DELETE", f"/subjects/{name}-user")
    assert api("DELETE", f"/subjects/{name}").json == [1]
    assert api("DELETE", f"/subjects/{name}?permanent=true").error == 42206
    assert api.get(f"/subjects/{name}/versions/1")["deleted"]


def test_read_only_subject_serves_only_its_existing_schemas(api, name):
    schema_id = api.register(name, record(name))
    api("PUT", f"/mode/{name}", {"mode": "READONLY"})

    assert api.register(name, record(name)) == schema_id
    assert api.try_register(name, record(name, "a")).error == 42205
    assert api("DELETE", f"/subjects/{name}").error == 42205
    assert api("PUT", f"/config/{name}", {"compatibility": "NONE"}).error == 42205


def test_import_keeps_the_id_the_version_and_the_text(api, name):
    taken = api.register(f"{name}-taken", record(name, "taken"))
    text, schema_id = json.dumps(record(name, a="int"), indent=3), taken + 1_000
    assert api.try_register(name, text, id=schema_id).error == 42205
    assert api("PUT", f"/mode/{name}-taken", {"mode": "IMPORT"}).error == 42205
    api("PUT", f"/mode/{name}", {"mode": "IMPORT"})

    imported = [api.try_register(name, text, id=schema_id, version=7).json for _ in range(2)]

    assert [(each["id"], each["version"], each["schema"]) for each in imported] == [(schema_id, 7, text)] * 2
    assert api.try_register(name, record(name, a="string"), id=schema_id + 1).json["version"] == 8
    assert api.try_register(name, record(name, "other"), id=taken).error == 42205
    assert api.try_register(name, record(name, "other"), id=schema_id + 2, version=7).error == 42207
    assert api.try_register(name, record(name, "other")).error == 42205
    assert api.register(f"{name}-next", record(name, "next")) == schema_id + 2


@pytest.mark.slow
def test_imported_schema_that_is_invalid_here_is_found_but_not_compared(api, name):
    lax = {"title": name, "properties": {"a": {"required": True}}}
    schema_id = api.register(f"{name}-last", record(name)) + 1
    api("PUT", f"/mode/{name}", {"mode": "IMPORT"})
    api.register(name, lax, schemaType="JSON", id=schema_id)
    api("DELETE", f"/mode/{name}")

    rejected = api.try_register(name, {"title": name}, schemaType="JSON")

    assert api.register(name, json.dumps(lax, indent=1), schemaType="JSON") == schema_id
    assert (rejected.error, "Version 1 cannot be compared" in rejected.message) == (40901, True)


@pytest.mark.slow
def test_text_that_is_valid_in_two_types_gets_two_guids(api, name):
    schema = {"type": "string", "title": name}

    guids = [api.try_register(name + kind, schema, schemaType=kind).json["guid"] for kind in ("AVRO", "JSON")]

    assert [api.get(f"/schemas/guids/{guid}")["schemaType"] for guid in guids] == ["AVRO", "JSON"]


@pytest.mark.slow
def test_protobuf_is_the_same_schema_as_text_and_as_a_descriptor(api, name):
    money = 'syntax = "proto3"; package shop; message Money { int64 cents = 1; }'
    order = f'syntax = "proto3"; import "shop/money.proto"; message {name} {{ shop.Money total = 1; }} // kept'
    api.register(f"{name}/money.proto", money, schemaType="PROTOBUF")
    fields = {"schemaType": "PROTOBUF", "references": [reference("shop/money.proto", f"{name}/money.proto")]}

    schema_id = api.register(name, order, **fields)

    serialized = api.get(f"/schemas/ids/{schema_id}?format=serialized")["schema"]
    assert FileDescriptorProto.FromString(base64.b64decode(serialized)).dependency == ["shop/money.proto"]
    assert api.get(f"/subjects/{name}/versions/1?format=serialized")["schema"] == serialized
    assert api.register(f"{name}-other", serialized, **fields) == schema_id
    assert api.get(f"/schemas/ids/{schema_id}")["schema"] == order


@pytest.mark.parametrize(
    ("method", "path", "content", "code"),
    [
        ("GET", "/schemas/ids/2147483647", None, 40403),
        ("GET", "/schemas/ids/x", None, 40403),
        ("GET", "/schemas/guids/x", None, 40403),
        ("GET", "/subjects/none/versions/1", None, 40401),
        ("GET", "/subjects/none/versions/0", None, 42202),
        ("GET", "/subjects/a%00b/versions", None, 42208),
        ("GET", "/subjects/:.context:a/versions", None, 42208),
        ("GET", "/subjects/%ff/versions", None, 400),
        ("GET", "/subjects?limit=x", None, 400),
        ("GET", "/associations/resources/-/orders", None, 404),
        ("PATCH", "/subjects", None, 405),
        ("DELETE", "/subjects/none?permanent=yes", None, 400),
        ("POST", "/subjects/none", body('"int"'), 40401),
        ("POST", "/subjects/none/versions", b"{", 400),
        ("POST", "/subjects/none/versions", b"[" * 100_000, 42201),
        ("POST", "/subjects/none/versions", {}, 42201),
        ("POST", "/subjects/none/versions", {"schema": record("R")}, 42201),
        ("POST", "/subjects/none/versions", body('"int"', schemaType="XML"), 42201),
        ("POST", "/subjects/none/versions", body('"int"', references=[reference("a", "none")]), 42201),
        ("POST", "/subjects/none/versions", body('"int"', ruleSet={"domainRules": [{"type": "ENCRYPT"}]}), 42201),
        ("POST", "/subjects/none/versions", body('"int"' + " " * SCHEMA_BYTES_MAX), 42209),
        ("POST", "/subjects/none/versions", body("[" * (SCHEMA_DEPTH_MAX + 1) + "]" * (SCHEMA_DEPTH_MAX + 1)), 42209),
        ("POST", "/subjects/none/versions", body("[" * 100_000), 42209),
        ("POST", "/subjects/none/versions", body("1", references=[reference("a", "b")] * (REFERENCES_MAX + 1)), 42209),
        ("PUT", "/config", {"compatibility": "SIDEWAYS"}, 42203),
        ("PUT", "/config", {"compatibility": "NONE", "compatibilityGroup": "major"}, 42203),
        ("PUT", "/mode", {"mode": "WRITEONLY"}, 42204),
    ],
    ids=lambda value: value if isinstance(value, str | int) else "",
)
def test_bad_request_gets_its_error_code(api, method, path, content, code):
    assert api(method, path, content).error == code


@pytest.mark.slow
def test_schema_cannot_make_the_registry_fetch_a_url_or_read_a_file(api, name, tmp_path):
    (tmp_path / "a.json").write_text("{}")
    (tmp_path / "a.proto").write_text('syntax = "proto3";')
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}/a.json"
        for target in (url, (tmp_path / "a.json").as_uri()):
            assert api.try_register(name, {"$schema": url, "$ref": target}, schemaType="JSON").error == 42201
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
    for path in (tmp_path / "a.proto", f"../../../../../../..{tmp_path}/a.proto"):
        assert api.try_register(name, f'syntax = "proto3"; import "{path}";', schemaType="PROTOBUF").error == 42201


@pytest.mark.slow
def test_endless_comparison_is_stopped_and_does_not_block_kafka_clients(api, broker, name):
    api.register(name, {"enum": ["a" * 64 + "!"]}, schemaType="JSON")
    replies = []
    slow = threading.Thread(
        target=lambda: replies.append(api.try_register(name, {"pattern": "^(a+)+$"}, schemaType="JSON"))
    )
    slow.start()
    served = 0
    with RawClient(broker.port) as client:
        while slow.is_alive():
            client.ask(MetadataRequest(topics=()), 12)
            served += 1
            slow.join(0.05)

    assert (replies[0].error, served > 20) == (42209, True)
    assert api.register(f"{name}-after", record(name))


def test_console_shows_subjects_and_versions_as_text(api, name):
    subject = f"<b>{name}"
    api.register(subject, {**record(name), "doc": "<script>"})
    api.register(subject, record(name, "added"))

    listed = api("GET", f"/registry?search={name}").text
    pages = [api("GET", f"/registry/subject?id=%3Cb%3E{name}{more}") for more in ("", "&version=1", "&version=3")]

    assert f"&lt;b&gt;{name}" in listed
    assert ("added" in pages[0].text, "&lt;script&gt;" in pages[1].text, pages[2].status) == (True, True, 404)
    assert not any(markup in page.text for page in pages[:2] for markup in ("<b>", "<script>"))


@pytest.mark.slow
def test_registry_is_served_below_the_path_prefix():
    with Broker(registry=True, config={"in.memory": True, "http.path.prefix": "/kafka"}) as broker:
        Api(f"{broker.registry_url}/kafka").register("a/b", '"int"')

        assert Api(broker.registry_url).get("/subjects") == ["a/b"]


@pytest.mark.slow
def test_broker_without_the_registry_says_how_to_turn_it_on():
    with Broker(http=True, config={"in.memory": True}) as broker:
        reply = Api(broker.http_url)("GET", "/subjects")

        assert (reply.error, "schema.registry.enable" in reply.message) == (404, True)
        with pytest.raises(ConfigError):
            _ = broker.registry_url
    with pytest.raises(ConfigError, match="needs HTTP"):
        Broker(config={"in.memory": True, "schema.registry.enable": True}).start()
