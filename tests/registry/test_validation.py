import base64
from uuid import UUID

import pytest

from exactlog.core.codec.compression import Compression
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.schemas.framing import id_prefix
from exactlog.testing import Broker
from tests.registry.support import Api, produce, record

pytestmark = pytest.mark.xdist_group("registry")

VALUES = {"confluent.value.schema.validation": True}
STRATEGY = "io.confluent.kafka.serializers.subject.{}Strategy"


@pytest.mark.parametrize("compression", [Compression.NONE, Compression.LZ4])
def test_only_ids_and_guids_of_the_topics_subject_pass(broker, api, name, compression):
    broker.create_topic(name, config=VALUES)
    own, other = (
        api.try_register(subject, record(name, subject[-3:])).json for subject in (f"{name}-value", name + "foo")
    )
    prefix, wrong_prefix = id_prefix(own["id"]), id_prefix(other["id"])
    guid, wrong_guid = (b"\1" + UUID(each["guid"]).bytes for each in (own, other))
    valid = [
        NewRecord(prefix + b"payload", b"any key"),
        NewRecord(None),
        NewRecord(b"", headers=(("__value_schema_id", wrong_guid), ("trace", None), ("__value_schema_id", guid))),
        NewRecord(prefix, headers=(("__key_schema_id", wrong_guid), ("__value_schema_id", None))),
    ]
    invalid = [
        NewRecord(wrong_prefix),
        NewRecord(prefix[:4]),
        NewRecord(b""),
        NewRecord(b'{"plain": "json"}'),
        NewRecord(prefix, headers=(("__value_schema_id", wrong_guid),)),
        NewRecord(b"bare", headers=(("__key_schema_id", guid),)),
    ]

    rejected = produce(broker, name, *valid, *invalid, compression=compression)
    accepted = produce(broker, name, *valid, compression=compression)

    assert rejected.error_code == ErrorCode.INVALID_RECORD
    assert [each.batch_index for each in rejected.record_errors] == [4, 5, 6, 7, 8, 9]
    assert f"{name}-value" in rejected.error_message
    assert (accepted.error_code, accepted.base_offset) == (0, 0)


def test_keys_are_checked_until_their_version_is_deleted(broker, api, name):
    broker.create_topic(name, config={"confluent.key.schema.validation": True})
    key = id_prefix(api.register(f"{name}-key", record(name)))
    assert [produce(broker, name, NewRecord(b"v", each)).error_code for each in (key, None, b"k")] == [0, 0, 87]

    api("DELETE", f"/subjects/{name}-key")

    assert produce(broker, name, NewRecord(b"v", key)).error_code == ErrorCode.INVALID_RECORD


@pytest.mark.parametrize("strategy", ["RecordName", "TopicRecordName"])
@pytest.mark.parametrize(
    "kind", ["AVRO", *(pytest.param(each, marks=pytest.mark.slow) for each in ("JSON", "PROTOBUF"))]
)
def test_strategy_derives_the_subject_from_the_record_name(broker, api, name, strategy, kind):
    broker.create_topic(name, config=VALUES | {"confluent.value.subject.name.strategy": STRATEGY.format(strategy)})
    schema = {
        "AVRO": {**record("Order"), "namespace": name},
        "JSON": {"title": f"{name}.Order"},
        "PROTOBUF": f'option go_package = "a//b"; package {name}; message Order {{}} // message Other {{}}',
    }[kind]
    prefix = f"{name}-" if strategy == "TopicRecordName" else ""
    for subject in (f"{name}-value", f"{prefix}{name}.Other"):
        value = id_prefix(api.register(subject, schema, schemaType=kind))
    assert produce(broker, name, NewRecord(value)).error_code == ErrorCode.INVALID_RECORD

    api.register(f"{prefix}{name}.Order", schema, schemaType=kind)

    assert produce(broker, name, NewRecord(value)).error_code == 0


@pytest.mark.parametrize("schema", ['"double"', {"type": "double", "doc": "a price"}])
def test_record_name_of_a_primitive_is_its_type(broker, api, name, schema):
    broker.create_topic(name, config=VALUES | {"confluent.value.subject.name.strategy": STRATEGY.format("RecordName")})

    assert produce(broker, name, NewRecord(id_prefix(api.register("double", schema)))).error_code == 0


def test_http_writes_are_checked(broker, api, name):
    broker.create_topic(name, config=VALUES)
    value = {"base64": base64.b64encode(id_prefix(api.register(f"{name}-value", record(name)))).decode()}

    replies = [
        api("POST", f"/api/v1/topics/{name}/records", {"records": [{"value": each}]}) for each in (value, "text")
    ]

    assert [reply.status for reply in replies] == [201, 400]


@pytest.mark.slow
def test_first_write_after_a_restart_is_checked_and_none_passes_without_the_registry(tmp_path):
    with Broker(tmp_path, registry=True) as broker:
        broker.create_topic("orders", config=VALUES)
        value = id_prefix(Api(broker.registry_url).register("orders-value", record("Order")))
        broker.restart()
        assert [produce(broker, "orders", NewRecord(each)).error_code for each in (value, b"plain")] == [0, 87]
    with Broker(tmp_path) as broker:
        assert produce(broker, "orders", NewRecord(value)).error_code == ErrorCode.INVALID_RECORD
        with pytest.raises(KafkaError, match=r"schema\.registry\.enable"):
            broker.create_topic("other", config=VALUES)
