"""Schemas and settings as other tools send them."""

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.rpc.http_pb2 import HttpHeader

from exactlog.core.model.errors import ConfigError
from exactlog.core.schemas.schemas_format import SettingChange, decode_change
from exactlog.testing import Broker
from tests.http.support import Http
from tests.registry.support import record

pytestmark = pytest.mark.xdist_group("registry")

ANNOTATED = 'message M { int32 n = 1 [(confluent.field_meta) = {doc: "option map_entry = true;"}]; }'
IMPORTS = ('import public "google/type/date.proto";', 'import "google/protobuf/any.proto";')
ENTRY = "message M {{ repeated ByEntry by = 1; "
ENTRY += "message ByEntry {{ option map_entry = true; {0} int32 key = 1; {0} M value = 2; }} }}"


@pytest.mark.parametrize(
    "spellings",
    [
        (ANNOTATED, 'import "confluent/meta.proto";' + ANNOTATED),
        (ENTRY.format(""), ENTRY.format("optional"), "message M { map<int32, M> by = 1; }"),
        ("".join(IMPORTS), "".join(reversed(IMPORTS))),
    ],
)
def test_spellings_of_a_protobuf_schema_have_one_id(api, name, spellings):
    assert len({api.register(name, f'syntax = "proto3"; {each}', schemaType="PROTOBUF") for each in spellings}) == 1


def test_protobuf_is_read_with_the_client_that_registered_or_looked_up_its_schema(broker, name):
    context = SerializationContext(name, "value")
    for registers in (True, False):
        with SchemaRegistryClient({"url": broker.registry_url}) as client:
            value = ProtobufSerializer(HttpHeader, client, {"auto.register.schemas": registers})(
                HttpHeader(key="a"), context
            )
            assert ProtobufDeserializer(HttpHeader, schema_registry_client=client)(value, context).key == "a"


def test_avro_allows_a_hyphen_only_in_a_namespace_and_no_repeated_definition(api, name):
    assert api.try_register(name, record("pg-1.public.Row")).status == 200
    assert api.try_register(name, record("my-row")).error == 42201
    assert "defined twice" in api.try_register(name, record("R", a=record("S"), b=record("S"))).message


def test_policy_and_level_are_set_separately_and_deleted_together(api, name):
    path = f"/config/{name}"
    grown = {"properties": {"a": {}, "b": {"type": "string"}}}
    api.register(name, {"properties": {"a": {}}}, schemaType="JSON")
    assert api.try_register(name, grown, schemaType="JSON").error == 40901

    api("PUT", path, {"compatibilityPolicy": "lenient"})
    api("PUT", path, {"compatibility": "FULL", "normalize": True, "alias": None})

    assert api.try_register(name, grown, schemaType="JSON").status == 200
    assert api("DELETE", path).json == {"compatibilityLevel": "FULL", "compatibilityPolicy": "LENIENT"}
    assert api("GET", path).error == 40408


def test_stored_policy_has_confluents_field():
    key = b'{"keytype":"CONFIG","subject":"s","magic":0}'
    assert decode_change(key, b'{"compatibilityPolicy":"LENIENT"}') == SettingChange("CONFIG", "s", None, "LENIENT")


@pytest.mark.parametrize("setting", ["validateFields", "compatibilityPolicy", "mode", "misspelled"])
def test_setting_that_would_not_take_effect_is_rejected_by_name(api, name, setting):
    assert setting in api("PUT", f"/config/{name}", {"compatibility": "NONE", setting: True}).message
    assert api("GET", f"/config/{name}").error == 40408


def test_only_allowed_host_names_are_served_without_a_login(broker):
    def status(server, host):
        return Http(server.http_url).get("/subjects", {"Host": host}).status

    with Broker(registry=True, config={"http.allowed.hosts": "Schema_Registry"}) as opened:
        assert [status(opened, host) for host in ("schema_registry:8081", "localhost", "other")] == [200, 200, 403]
    assert status(broker, "schema_registry:8081") == 403
    with pytest.raises(ConfigError):
        Broker(http=True, config={"http.allowed.hosts": "*"}).start()
