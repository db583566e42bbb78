"""Seeded Avro and Protobuf schemas with values, each with the cells that a typed read must return."""

import io
import json
import struct
from base64 import b64encode
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import count

import fastavro
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

from exactlog.core.schemas.framing import id_prefix
from exactlog.core.schemas.schemas_format import Schema
from exactlog.core.schemas.state import Source

TEXTS = ["", " ", "tea", "007", "é\u2028😀", 'a "b"\n', "\0"]
START = datetime(1600, 1, 1, tzinfo=UTC)


class Schemas:
    """A `SchemaLookup` in memory."""

    def __init__(self):
        self.sources = {}

    def add(self, schema):
        """Register an Avro schema, a `FileDescriptorProto` or a `Schema`, and return its id."""
        if isinstance(schema, FileDescriptorProto):
            schema = Schema(b64encode(schema.SerializeToString()).decode(), "PROTOBUF")
        self.sources[len(self.sources) + 1] = Source(
            schema if isinstance(schema, Schema) else Schema(json.dumps(schema))
        )
        return len(self.sources)

    def find(self, key):
        return self.sources.get(key) or next((s for s in self.sources.values() if s.schema.guid == key), None)

    def ids_of(self, subject):
        return []


def record(name="Order", /, **fields):
    """Return an Avro record. A field is a type, or a type and its other attributes."""
    pairs = {key: each if isinstance(each, tuple) else (each, {}) for key, each in fields.items()}
    return {
        "type": "record",
        "name": name,
        "fields": [{"name": n, "type": t, **more} for n, (t, more) in pairs.items()],
    }


def decimal_type(precision, scale):
    return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}


def logical(name, base="long"):
    return {"type": base, "logicalType": name}


def avro(schema, value, schema_id=None):
    """Encode a value with fastavro's own logical types, and put the id in front."""
    stream = io.BytesIO()
    fastavro.schemaless_writer(stream, schema, value)
    return (b"" if schema_id is None else id_prefix(schema_id)) + stream.getvalue()


def integer(dice, bits):
    return dice.choice([0, -1, -(2 ** (bits - 1)), 2 ** (bits - 1) - 1, dice.randrange(2 ** (bits - 1))])


def single(dice):
    return struct.unpack("f", struct.pack("f", dice.uniform(-1e6, 1e6)))[0]


def double(dice):
    return dice.choice([dice.random(), 5e-324, float("-inf"), 10.0])


def instant(dice, step=1):
    return START + timedelta(microseconds=dice.randrange(8_000 * 365 * 86_400 * 10**6 // step) * step)


def avro_record(dice, names=None, depth=0):
    """Return a record and a function that draws its values, which are also their cells."""
    names = names or count()
    members = {
        f"f{index}": _avro_type(dice, names, depth + 1) for index in range(dice.randint(1, 8 // (depth + 1) + 1))
    }
    schema = record(f"R{next(names)}", **{name: each for name, (each, _) in members.items()})
    return schema, lambda: {name: draw() for name, (_, draw) in members.items()}


def _avro_type(dice, names, depth):
    shape = dice.random() if depth < 4 else 1
    if shape < 0.1:
        return avro_record(dice, names, depth)
    if shape < 0.5:
        item, draw = _avro_type(dice, names, depth + 1)
        if shape < 0.2:
            return {"type": "array", "items": item}, lambda: [draw() for _ in range(dice.randrange(3))]
        if shape < 0.27:
            return {"type": "map", "values": item}, lambda: {
                key: draw() for key in dice.sample(TEXTS, dice.randrange(3))
            }
        if not isinstance(item, list):
            return dice.choice([["null", item], [item, "null"]]), lambda: draw() if dice.random() < 0.7 else None
        return item, draw
    precision = dice.randint(1, 38)
    scale = dice.randint(0, precision)
    fixed = {"type": "fixed", "name": f"F{next(names)}", "size": 16}

    def number():
        return Decimal(f"{dice.randrange(1 - 10 ** (digits := dice.randint(1, precision)), 10**digits)}E-{scale}")

    scalars = [
        ("boolean", lambda: dice.random() < 0.5),
        ("int", lambda: integer(dice, 32)),
        ("long", lambda: integer(dice, 64)),
        ("float", lambda: single(dice)),
        ("double", lambda: double(dice)),
        ("string", lambda: dice.choice(TEXTS)),
        ("bytes", lambda: dice.randbytes(dice.randrange(5))),
        ({"type": "enum", "name": f"E{next(names)}", "symbols": ["A", "B", "C"]}, lambda: dice.choice("ABC")),
        (decimal_type(precision, scale), number),
        (logical("date", "int"), lambda: date.fromordinal(dice.randrange(600_000, 3_000_000))),
        (logical("timestamp-millis"), lambda: instant(dice, 1_000)),
        (logical("timestamp-micros"), lambda: instant(dice)),
        (logical("local-timestamp-micros"), lambda: instant(dice).replace(tzinfo=None)),
    ]
    rare = [(fixed, lambda: dice.randbytes(16)), (decimal_type(precision, scale) | fixed, number)]
    return dice.choice(rare if dice.random() < 0.03 else scalars)


def protobuf_message(dice):
    """Return a file, and a function that draws a payload of its first message with the cells."""
    file = FileDescriptorProto(name="generated.proto", package="shop", syntax="proto3")
    draw = _protobuf_type(dice, file, 0)
    enum = file.enum_type.add(name="Color")
    for name, number in (("RED", 0), ("BLUE", 5), ("DARK", -1)):
        enum.value.add(name=name, number=number)
    kind = message_class(file, "M0")

    def draw_payload():
        cells = draw()
        return kind(**cells).SerializeToString(), cells

    return file, draw_payload


def message_class(file, name):
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{file.package}.{name}"))


def _protobuf_type(dice, file, depth):
    scalars = {
        **dict.fromkeys(("INT32", "SINT32", "SFIXED32"), lambda: integer(dice, 32)),
        **dict.fromkeys(("INT64", "SINT64", "SFIXED64"), lambda: integer(dice, 64)),
        **dict.fromkeys(("UINT32", "FIXED32"), lambda: integer(dice, 32) + 2**31),
        **dict.fromkeys(("UINT64", "FIXED64"), lambda: integer(dice, 64) + 2**63),
        "BOOL": lambda: dice.random() < 0.5,
        "FLOAT": lambda: single(dice),
        "DOUBLE": lambda: double(dice),
        "STRING": lambda: dice.choice(TEXTS),
        "BYTES": lambda: dice.randbytes(dice.randrange(5)),
        "ENUM": lambda: dice.choice(["RED", "BLUE", "DARK"]),
    }
    message, draws = file.message_type.add(name=f"M{len(file.message_type)}"), {}
    for number in dice.sample(range(1, 3_000), dice.randint(1, 8 // (depth + 1))):
        kind = "MESSAGE" if depth < 2 and dice.random() < 0.2 else dice.choice(list(scalars))
        field = message.field.add(name=f"f{number}", number=number, type=f"TYPE_{kind}", label="LABEL_OPTIONAL")
        if kind in {"MESSAGE", "ENUM"}:
            field.type_name = ".shop.Color" if kind == "ENUM" else f".shop.M{len(file.message_type)}"
        draw, shape = scalars.get(kind) or _protobuf_type(dice, file, depth + 1), dice.random()
        draws[field.name] = draw
        if shape < 0.25:
            field.label = FieldDescriptorProto.LABEL_REPEATED
            draws[field.name] = lambda draw=draw: [draw() for _ in range(dice.randrange(3))]
        elif shape < 0.5:
            field.proto3_optional, field.oneof_index = True, len(message.oneof_decl)
            message.oneof_decl.add(name=f"_{field.name}")
            draws[field.name] = lambda draw=draw: draw() if dice.random() < 0.7 else None
    return lambda: {name: draw() for name, draw in draws.items()}
