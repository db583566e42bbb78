"""Avro, Protobuf and JSON Schema: checks of schemas, and the values that are written with them."""
