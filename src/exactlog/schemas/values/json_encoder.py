"""Checks JSON against a JSON Schema, and puts the schema's id in front."""

from collections.abc import Callable

import msgspec

from exactlog.core.model.errors import EncodeError
from exactlog.core.schemas.framing import id_prefix
from exactlog.core.schemas.rejections import RejectedError
from exactlog.schemas.values.json_form import BAD_VALUE
from exactlog.schemas.values.value_types import STRING, ValueType


class JsonEncoder:
    """Encodes values with one registered schema. `validate` returns the reasons why the schema rejects a value."""

    def __init__(self, schema_id: int, value_type: ValueType, validate: Callable[[bytes], list[str]]) -> None:
        self._prefix = id_prefix(schema_id)
        self._is_string = value_type == STRING
        self._validate = validate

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
        except RejectedError as error:
            raise EncodeError(f"it cannot be checked. {error}") from error
        if reasons:
            raise EncodeError("; ".join(reasons))
        return self._prefix + payload
