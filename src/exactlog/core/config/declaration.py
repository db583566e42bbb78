"""Derives configuration keys from the fields of a struct, so that each setting is declared once.

    flush_interval_ms: Long = setting(1_000, "The time between fsyncs.", Between(1))

The field gives the key its name (`flush.interval.ms`) and type. A `Literal` type also gives the valid values.
"""

from typing import Annotated, Any, Final, Literal, cast, get_args, get_origin

from msgspec import StructMeta

from exactlog.core.config.definition import ConfigKey, ConfigType, ConfigValue, OneOf, ValidValues

Long = Annotated[int, "64 bits, where a plain int has 32"]
Password = Annotated[str, "never shown"]

_TYPES: Final[dict[object, ConfigType]] = {
    bool: ConfigType.BOOLEAN,
    int: ConfigType.INT,
    Long: ConfigType.LONG,
    float: ConfigType.DOUBLE,
    str: ConfigType.STRING,
    Password: ConfigType.PASSWORD,
    tuple[str, ...]: ConfigType.LIST,
}


class _Declaration(dict[str, Any]):
    """The arguments of a `ConfigKey`, without those that its field gives."""


def setting[Value: ConfigValue](
    default: Value, documentation: str, valid: ValidValues | None = None, **options: object
) -> Value:
    """Declare a field as a setting. `options` are attributes of `ConfigKey`; a key with underscores needs `name`."""
    return cast("Value", _Declaration(options, default=default, documentation=documentation, valid=valid))


class SettingsMeta(StructMeta):
    """Replaces each `setting` of a struct with its default, and lists their keys in `declared_keys`."""

    declared_keys: tuple[ConfigKey, ...]

    def __new__(mcs, name: str, bases: tuple[type, ...], namespace: dict[str, Any], **options: Any) -> SettingsMeta:  # noqa: ANN401
        declarations = {field: value for field, value in namespace.items() if isinstance(value, _Declaration)}
        defaults = {field: declaration["default"] for field, declaration in declarations.items()}
        struct = super().__new__(mcs, name, bases, namespace | defaults, **options)
        types = struct.__annotations__
        struct.declared_keys = tuple(_derive_key(field, types[field], declarations[field]) for field in declarations)
        return struct


def _derive_key(field: str, annotation: object, declaration: _Declaration) -> ConfigKey:
    declaration.setdefault("name", field.replace("_", "."))
    if annotation in _TYPES:
        return ConfigKey(type=_TYPES[annotation], **declaration)
    assert get_origin(annotation) is Literal, f"{field} has a type that no setting can have"
    declaration["valid"] = OneOf(get_args(annotation))
    return ConfigKey(type=ConfigType.STRING, **declaration)
