"""The option `valueSchema`: its fields, and the column names of a typed read."""

import re
from collections.abc import Collection, Iterator
from typing import Final

from exactlog.core.model.errors import ExactlogError

INFER: Final = "infer"
REGISTRY: Final = "registry"
CORRUPT: Final = "_corrupt_record"
"""The column that holds a value that does not parse. This is Spark's default name for it."""
CORRUPT_KEY: Final = "_corrupt_key"
"""The column that holds a key that `keySchema` could not decode."""
DELETED: Final = "_is_deleted"
"""The column that marks a tombstone, or a change event that deletes a row. Iceberg reserves `_deleted`."""

DDL_HINT: Final = 'Write it as "id BIGINT, name STRING, tags ARRAY<STRING>", or as "infer" or "registry".'

_TOKEN: Final = re.compile(r"""`(?:[^`]|``)*`|'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|.""", re.DOTALL)
_FIELD: Final = re.compile(r"\s*(?:`(?P<quoted>(?:[^`]|``)+)`|(?P<plain>\w+)\b)\s*:?\s*(?P<type>\w.*?)\s*", re.DOTALL)
_STRUCT: Final = re.compile(r"\s*struct\s*<(.*)>\s*", re.DOTALL | re.IGNORECASE)


class ValueSchemaError(ExactlogError):
    """The schema for the values is invalid or unsupported, or cannot be inferred."""

    code = "invalid-schema"


def is_inferred(schema: str | None) -> bool:
    return schema is not None and schema.strip().lower() == INFER


def is_from_registry(schema: str | None) -> bool:
    return schema is not None and schema.strip().lower() == REGISTRY


def is_derived(schema: str | None) -> bool:
    """Return whether the columns follow from the log, because the user gave no DDL."""
    return is_inferred(schema) or is_from_registry(schema)


def no_schema_error(part: str) -> ValueSchemaError:
    """Return the error for topics whose keys or values have no schema in the registry."""
    return ValueSchemaError(
        f"the registry has no subject TOPIC-{part} with fields, and the {part}s name none of its schemas",
        hint=f"Check that this is the producers' registry, and that they write {part}s with its serializers. "
        "To unwrap values, they must be change events.",
    )


def split_fields(ddl: str) -> dict[str, str]:
    """Return the type of each top-level field as text. Raises `ValueSchemaError`."""
    struct = _STRUCT.fullmatch(ddl)
    fields: dict[str, str] = {}
    for name, type_text in members_of(struct[1] if struct else ddl):
        if name.lower() == CORRUPT or name.lower() in map(str.lower, fields):
            raise ValueSchemaError(
                f"the value schema would give two columns the name {name}",
                hint=f"Spark ignores the case of names, and {CORRUPT} is added as a separate column.",
            )
        fields[name] = type_text
    return fields


def members_of(ddl: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the type of each member of a comma-separated list. Raises `ValueSchemaError`."""
    for text in top_level_parts(ddl):
        match = _FIELD.fullmatch(text)
        if match is None:
            raise ValueSchemaError(f"the value schema {ddl!r} is not valid Spark DDL at {text!r}", hint=DDL_HINT)
        yield match["plain"] or match["quoted"].replace("``", "`"), match["type"]


def corrupt_message(count: int, example: str, *, where: str | None = None) -> str:
    """Word the warning about corrupt values. `example` comes from `RecordDecoder.explain`."""
    values = f"{count} value(s)" if where is None else f"{count} value(s) in {where}"
    return f"{values} do not fit the schema and are kept in the column {CORRUPT}, for example {example}"


def corruption_cause(example: str) -> str:
    """Reduce the explanation of a corrupt value to its field and advised options, or else to its reason."""
    if field := re.search(r"\(field (.*?) has ", example):
        return " ".join([field[1], *re.findall(r" --[a-z-]+", example[field.end() :])])
    reason = example.rpartition(" (")[2]
    return re.sub(r"[0-9]+", "", reason)


def quote(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


def log_column_name(name: str, field_names: Collection[str]) -> str:
    """Return the name of a log column in a typed read. It gains `_` in front if a field of the value has its name."""
    taken = {field.lower() for field in field_names}
    while name.lower() in taken:
        name = f"_{name}"
    return name


def top_level_parts(ddl: str) -> Iterator[str]:
    depth = start = 0
    for token in _TOKEN.finditer(ddl):
        depth += (token[0] in {"<", "("}) - (token[0] in {">", ")"})
        if token[0] == "," and not depth:
            yield ddl[start : token.start()]
            start = token.end()
    yield ddl[start:]
