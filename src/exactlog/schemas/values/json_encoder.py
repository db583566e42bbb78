"""Checks JSON against a JSON Schema, and puts the schema's id in front."""

import re
from collections.abc import Callable
from typing import Final

import msgspec

from exactlog.core.model.errors import EncodeError
from exactlog.core.schemas.framing import id_prefix
from exactlog.core.schemas.rejections import RejectedError
from exactlog.schemas.values.json_form import BAD_VALUE
from exactlog.schemas.values.value_types import NUMBERS, STRING, Record, Scalar, ValueType
from exactlog.type_preparation import prepared

_QUOTED_LITERAL: Final = re.compile(rb'"(|true|false|-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:e[-+]?[0-9]+)?)"')


class JsonEncoder:
    """Encodes values with one registered schema. `validate` returns the reasons why the schema rejects a value."""

    def __init__(self, schema_id: int, value_type: ValueType, validate: Callable[[bytes], list[str]]) -> None:
        self._prefix = id_prefix(schema_id)
        self._is_string = value_type == STRING
        self._validate = validate
        fields = value_type.fields if isinstance(value_type, Record) else []
        self._literals = {
            each.name for each in fields if isinstance(each.type, Scalar) and each.type.kind in {*NUMBERS, "boolean"}
        }

    def encode(self, text: bytes, *, is_json: bool = False) -> bytes:
        try:
            if self._is_string and not is_json:
                payload = msgspec.json.encode(text.decode())
            else:
                payload = msgspec.json.format(text.decode(), indent=-1).encode()
        except (msgspec.DecodeError, *BAD_VALUE) as error:
            raise EncodeError(f"it is not JSON in UTF-8: {error}") from error
        try:
            reasons = self._validate(payload)
            if reasons and self._literals and payload.startswith(b"{"):
                payload = self._unquoted(payload)
                reasons = self._validate(payload)
        except RejectedError as error:
            raise EncodeError(f"it cannot be checked. {error}") from error
        if reasons:
            raise EncodeError("; ".join(reasons))
        return self._prefix + payload

    def _unquoted(self, payload: bytes) -> bytes:
        """Convert the strings of a CSV row where the schema has a number or a boolean. An empty one becomes null."""
        members = msgspec.json.decode(payload, type=prepared(dict[str, msgspec.Raw]))
        for name in self._literals & members.keys():
            if found := _QUOTED_LITERAL.fullmatch(bytes(members[name]).lower()):
                members[name] = msgspec.Raw(found[1] or b"null")
        return msgspec.json.encode(members)
