"""Words the errors and the explanation about a field whose name differs from a column's only in letter case.

Spark and the table formats ignore the case of names, so `total` and `Total` cannot both be columns. The decoders do
not join them either, because some feeds use `t` and `T` for different things. Only the user knows which is meant.
"""

from typing import Final

from exactlog.pipeline.typed.value_schema import ValueSchemaError

type FieldPath = tuple[str | None, ...]
"""The names that lead from a value to one of its fields. None stands for each item of an array or a map."""

_GUIDE: Final = "To continue an existing table, see 'Names in another case' in docs/reference/typed-values.md."


def two_spellings_error(path: FieldPath, other: str) -> ValueSchemaError:
    """Return the error of an inference that has found a field both at `path` and under the name `other`."""
    fields = f"{_shown(path)} and {_shown((*path[:-1], other))}"
    return ValueSchemaError(
        f"cannot infer the value schema: the fields {fields} differ only in case", hint=_how_to_keep_both(path, other)
    )


def other_spelling_reason(path: FieldPath, other: str) -> str:
    """Say why a value is corrupt that has data under the name `other`, and lacks the column at `path`."""
    return (
        f"field {_shown(path)} has no value, because the record spells it {other!r}; names are case-sensitive, so "
        "correct the DDL, or see 'Names in another case' in docs/typed-values.md to keep both"
    )


def _how_to_keep_both(path: FieldPath, other: str) -> str:
    first, second = (f"get_json_object(string(value), {_json_path(each)!r})" for each in (path, (*path[:-1], other)))
    return (
        "To keep both, read the topic once with each spelling in the DDL, or export it into a new table for each. "
        "If the values are plain JSON, you can instead read them as bytes, and select "
        f"{first} and {second}. For that, give `pipeline sql` --raw, and "
        f"a new export --sql without --schema or --flatten. {_GUIDE}"
    )


def _shown(path: FieldPath) -> str:
    return repr(".".join(name for name in path if name is not None))


def _json_path(path: FieldPath) -> str:
    steps = ("[*]" if name is None else f"['{name}']" if {".", "["} & set(name) else f".{name}" for name in path)
    return "$" + "".join(steps)
