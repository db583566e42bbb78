"""The serializers of confluent-kafka, through a topic that requires registered schemas."""

import json
import warnings

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pool, message_factory, timestamp_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.text_format import Parse

from tests.registry.support import record

with warnings.catch_warnings():
    warnings.simplefilter("ignore")  # its dependencies warn about each other
    from confluent_kafka.schema_registry import (
        SchemaRegistryClient,
        header_schema_id_serializer,
        prefix_schema_id_serializer,
    )
    from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
    from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
    from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("registry")]

MONEY = """
name: "shop/money.proto" package: "shop" syntax: "proto3"
message_type { name: "Money" field { name: "cents" number: 1 label: LABEL_OPTIONAL type: TYPE_INT64 } }
"""
ORDER = """
name: "shop/order.proto" package: "shop" syntax: "proto3"
dependency: ["shop/money.proto", "google/protobuf/timestamp.proto"]
message_type { name: "First" }
message_type {
  name: "Order"
  field { name: "total" number: 1 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".shop.Money" }
  field { name: "placed_at" number: 2 label: LABEL_OPTIONAL type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
}
"""


def avro(client, settings):
    schema = json.dumps(record("Order", item="string"))
    return {"item": "green tea"}, AvroSerializer(client, schema, conf=settings), AvroDeserializer


def json_schema(client, settings):
    schema = json.dumps({"title": "Order", "type": "object", "properties": {"item": {"type": "string"}}})
    serializer = JSONSerializer(schema, client, conf=settings)
    return {"item": "green tea"}, serializer, lambda other: JSONDeserializer(None, schema_registry_client=other)


def protobuf(client, settings):
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    for text in (MONEY, ORDER):
        pool.Add(Parse(text, FileDescriptorProto()))
    order = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
    value = order(total={"cents": 250}, placed_at={"seconds": 1})
    serializer = ProtobufSerializer(order, client, settings)
    return value, serializer, lambda other: ProtobufDeserializer(order, schema_registry_client=other)


@pytest.mark.parametrize("framing", [prefix_schema_id_serializer, header_schema_id_serializer])
@pytest.mark.parametrize("kind", [avro, json_schema, protobuf])
def test_value_is_read_back_by_another_client(broker, api, name, kind, framing):
    broker.create_topic(name, config={"confluent.value.schema.validation": True})
    producer = Producer(broker.client_config())
    for registers in (True, False):
        with SchemaRegistryClient({"url": broker.registry_url}) as client:
            value, serialize, _ = kind(client, {"schema.id.serializer": framing, "auto.register.schemas": registers})
            context = SerializationContext(name, MessageField.VALUE, [])
            producer.produce(name, serialize(value, context), headers=context.headers)
    assert producer.flush(60) == 0
    consumer = Consumer({**broker.client_config(), "group.id": name})
    consumer.assign([TopicPartition(name, 0, 0)])
    messages = consumer.consume(2, 60)
    consumer.close()

    with SchemaRegistryClient({"url": broker.registry_url}) as client:
        value, _, make_deserializer = kind(client, {})
        deserialize = make_deserializer(client)
        read = [deserialize(m.value(), SerializationContext(name, MessageField.VALUE, m.headers())) for m in messages]

    assert read == [value, value]
    assert bool(messages[0].headers()) == (framing is header_schema_id_serializer)
    assert api.get(f"/subjects/{name}-value/versions") == [1]
    assert "Order" in api.get(f"/subjects/{name}-value/versions/1")["schema"]
