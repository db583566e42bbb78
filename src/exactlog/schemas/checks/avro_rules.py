"""Parses Avro schemas, and compares them by the schema resolution rules of the Avro specification."""

from typing import Any, Final

from exactlog.core.schemas.json_layout import minified
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks import json_text
from exactlog.schemas.checks.avro_types import NAMED, AvroDefinitions, AvroType
from exactlog.schemas.checks.roles import Roles

_PROMOTIONS: Final = {
    "int": {"long", "float", "double"},
    "long": {"float", "double"},
    "float": {"double"},
    "string": {"bytes"},
    "bytes": {"string"},
}
"""The other types that can read each type."""


def parse(source: Source, *, is_strict: bool) -> tuple[str, bytes]:
    """Return the text to store, and a canonical form."""
    schema = AvroDefinitions(source, is_strict=is_strict)
    return minified(source.schema.text), json_text.canonical(schema.root)


def compare(reader: Source, writer: Source, roles: Roles) -> list[str]:
    """Return the reasons why `reader` cannot read the data of `writer`."""
    resolution = _Resolution(AvroDefinitions(reader), AvroDefinitions(writer), roles)
    return resolution.check(resolution.reader.root, resolution.writer.root, "")


class _Resolution:
    def __init__(self, reader: AvroDefinitions, writer: AvroDefinitions, roles: Roles) -> None:
        self.reader = reader
        self.writer = writer
        self._roles = roles
        self._records: dict[tuple[str, str], list[str]] = {}

    def check(self, reader: AvroType, writer: AvroType, where: str) -> list[str]:
        reader, writer = self.reader.resolve(reader), self.writer.resolve(writer)
        if isinstance(writer, list):
            return [problem for branch in writer for problem in self.check(reader, branch, where)]
        branches = [self.reader.resolve(each) for each in reader] if isinstance(reader, list) else [reader]
        results = [self._check_content(each, writer, where) for each in branches if _matches(each, writer)]
        if results:
            return min(results, key=len)
        problem = (
            f"{where or 'The type'} is {self.reader.describe(reader)} in the {self._roles.reader} schema, which cannot "
            f"read the {self._roles.writer} schema's {self.writer.describe(writer)}"
        )
        is_renamed = any(each["type"] == writer["type"] for each in branches)
        return [f"{problem}; a renamed type needs an alias" if is_renamed else problem]

    def _check_content(self, reader: dict[str, Any], writer: dict[str, Any], where: str) -> list[str]:
        roles, named = self._roles, where or reader.get("name", "")
        match reader["type"]:
            case "record":
                return self._check_record(reader, writer, where)
            case "array":
                return self.check(reader["items"], writer["items"], f"{where}[]")
            case "map":
                return self.check(reader["values"], writer["values"], f"{where}{{}}")
            case "fixed" if reader["size"] != writer["size"]:
                sizes = f"{reader['size']} in the {roles.reader} schema, and {writer['size']} in the {roles.writer} one"
                return [f"{named} has the size {sizes}"]
            case "enum" if "default" not in reader and (lost := set(writer["symbols"]) - set(reader["symbols"])):
                symbols = ", ".join(sorted(lost))
                return [f"{named} lacks the symbols {symbols} in the {roles.reader} schema, whose enum has no default"]
            case _:
                return []

    def _check_record(self, reader: dict[str, Any], writer: dict[str, Any], where: str) -> list[str]:
        pair = reader["name"], writer["name"]
        if pair in self._records:
            return self._records[pair]
        self._records[pair] = []  # a record that contains itself is compatible if the rest is
        written = {field["name"]: field for field in writer["fields"]}
        problems = []
        for field in reader["fields"]:
            inner = f"{where or _simple(reader['name'])}.{field['name']}"
            found = next(
                (written[name] for name in (field["name"], *field.get("aliases", ())) if name in written), None
            )
            if found is not None:
                problems += self.check(field["type"], found["type"], inner)
            elif "default" not in field:
                problems.append(
                    f"{inner} has no default in the {self._roles.reader} schema, and is missing from the "
                    f"{self._roles.writer} one; a field can be added or removed only if it has a default"
                )
        self._records[pair] = list(dict.fromkeys(problems))
        return self._records[pair]


def _matches(reader: dict[str, Any], writer: dict[str, Any]) -> bool:
    if reader["type"] != writer["type"]:
        return reader["type"] in _PROMOTIONS.get(writer["type"], ())
    if reader["type"] not in NAMED:
        return True
    return _simple(reader["name"]) == _simple(writer["name"]) or writer["name"] in reader.get("aliases", ())


def _simple(name: str) -> str:
    return name.rpartition(".")[2]
