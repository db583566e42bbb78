"""The encoder of every `send`, and the decoder of typed handlers."""

import json
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import IntEnum
from pathlib import Path
from types import MappingProxyType
from typing import Annotated, Any, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

from exactlog.core.codec.json_values import encode_json, json_decoder, reason_of_misfit
from exactlog.core.codec.record_values import encode_key, encode_value


@dataclass
class Line:
    price: Decimal


@dataclass
class Order:
    id: UUID
    at: datetime
    count: int
    lines: list[Line]


class OrderStruct(msgspec.Struct):
    id: UUID
    at: datetime
    count: int
    lines: list[Line]


class OrderDict(TypedDict):
    id: UUID
    at: datetime
    count: int
    lines: list[Line]


class LineModel(pydantic.BaseModel):
    price: Decimal


class OrderModel(pydantic.BaseModel, strict=True):
    id: UUID
    at: datetime
    number: int = pydantic.Field(alias="count")
    lines: list[LineModel]


@pydantic.dataclasses.dataclass
class CheckedOrder:
    id: UUID
    at: datetime
    number: Annotated[int, pydantic.Field(alias="count")]
    lines: list[Line]


@dataclass
class MixedOrder:
    id: UUID
    at: datetime
    count: int
    lines: list[LineModel]


CLASSES = [Order, OrderStruct, OrderDict, OrderModel, CheckedOrder, MixedOrder]
AT = datetime(2027, 1, 2, tzinfo=UTC)
ORDER = encode_json(Order(UUID(int=1), AT, 2**70 + 1, [Line(Decimal("1.50"))]))


def declared(value):
    headers = dict(encode_value(value)[1])
    return json.loads(headers["exactlog.types"])["fields"] if headers else None


@pytest.mark.parametrize("kind", [*CLASSES, dict, dict[str, Any]])
def test_value_is_sent_as_it_was_read(kind):
    assert encode_value(json_decoder(kind)(ORDER))[0] == ORDER


@pytest.mark.parametrize("kind", CLASSES)
@pytest.mark.parametrize("digits", [b"1.50", b"0.1", b"7", b"12345678901234567890.123456789"])
def test_decimal_keeps_every_digit_of_a_number(kind, digits):
    order = json_decoder(kind)(ORDER.replace(b'"1.50"', digits))

    assert encode_json(order) == ORDER.replace(b"1.50", digits)


def test_dict_gets_floats():
    assert repr(json_decoder(dict)(b'{"price": 1.50}')) == "{'price': 1.5}"


@pytest.mark.parametrize("kind", CLASSES)
def test_misfit_has_the_path_of_its_field(kind):
    with pytest.raises(ValueError, match="price") as caught:
        json_decoder(kind)(ORDER.replace(b'"1.50"', b"[]"))

    assert reason_of_misfit(caught.value).endswith("at `$.lines[0].price`")


@pytest.mark.parametrize("kind", [Order | Line, make_dataclass("File", [("paths", list[Path])])])
def test_class_that_json_cannot_represent_has_no_decoder(kind):
    with pytest.raises(TypeError):
        json_decoder(kind)


@pytest.mark.parametrize(
    "kind", [make_dataclass("Sale", [("shop", "Missing")]), pydantic.create_model("Sale", shop=("Missing", ...))]
)
def test_class_with_an_undefined_field_type_has_no_decoder(kind):
    with pytest.raises(NameError):
        json_decoder(kind)


@pytest.mark.parametrize("number", [float("nan"), float("inf"), -float("inf")])
def test_number_that_json_lacks_never_becomes_null(number):
    class Model(pydantic.BaseModel):
        total: float = 0
        rest: Any = 0

    in_models = [Model(total=number), Model(rest=[number]), {"inner": Model(rest=number)}]
    for value in [{"total": number}, {"big": 2**70, "all": [number]}, Line(number), *in_models]:
        with pytest.raises(ValueError, match="JSON"):
            encode_value(value)
    assert encode_json({"big": 2**70, "none": Model(rest=None)}).endswith(b'{"total":0.0,"rest":null}}')


@pytest.mark.parametrize("value", [1, [1], 1.5, {"path": Path()}, Line])
def test_value_that_is_not_an_object_is_rejected(value):
    with pytest.raises(TypeError):
        encode_value(value)


def test_data_is_unchanged_and_any_mapping_is_an_object():
    assert [encode_value(each)[0] for each in (b"1", "1", None, MappingProxyType({}))] == [b"1", "1", None, b"{}"]


def test_key_may_be_an_integer_or_a_uuid():
    keys = [7, IntEnum("Shop", ["LEEDS"]).LEEDS, UUID(int=1), b"k", "k", None]

    assert list(map(encode_key, keys)) == ["7", "1", "00000000-0000-0000-0000-000000000001", b"k", "k", None]
    for key in (True, 1.0, {}):
        with pytest.raises(TypeError):
            encode_key(key)


@pytest.mark.parametrize("kind", CLASSES)
def test_header_declares_decimals_and_times(kind):
    assert declared(json_decoder(kind)(ORDER)) == {"at": "timestamp", "lines": [{"price": "decimal(20,2)"}]}


def test_header_declares_only_what_the_json_has():
    class Custom(pydantic.BaseModel):
        day: Annotated[date, pydantic.PlainSerializer(lambda day: f"{day:%d.%m.%Y}", when_used="json")]

    assert declared({"zip": "01067", "day": "2027-01-02", "n": 1}) is None
    assert declared(Custom(day=AT.date())) is None
    assert declared({"long": Decimal("1" * 39), "nan": Decimal("NaN"), "mixed": [Decimal(1), "x"]}) is None
    assert declared({"day": AT.date(), "local": AT.replace(tzinfo=None)}) == {"day": "date", "local": "timestamp_ntz"}
    assert declared({"rates": [Decimal("0.125"), None, Decimal(10**20)]}) == {"rates": ["decimal(24,3)"]}
