"""Loads a broker's configuration. Flags override the environment, which overrides a file and the defaults.

A file named `*.properties` is read as Kafka's `server.properties`, and any other as TOML. A TOML file has one table,
`[broker]`. Its keys are the configuration keys, bare (`flush.mode = "commit"`) or quoted (`"flush.mode" = "commit"`). A
key's environment variable is `EXACTLOG_` plus its name in upper case with underscores: `EXACTLOG_FLUSH_MODE`.
"""

import logging
import os
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from msgspec import Struct

from exactlog.core.config.broker_configs import (
    BrokerConfig,
    UnknownConfig,
    find_broker_config_key,
    validate_broker_config,
)
from exactlog.core.config.broker_keys import BROKER_CONFIG_KEYS
from exactlog.core.config.definition import ConfigKey, ConfigType, InvalidConfig, format_config_value, unknown_key_hint
from exactlog.core.config.inert_keys import INERT_BROKER_KEYS
from exactlog.core.config.kafka_settings import TRANSLATED
from exactlog.core.model.errors import ConfigError
from exactlog.core.text.decoding import InputError, decode_text
from exactlog.core.text.properties import parse_properties
from exactlog.node.service_variables import is_service_variable

__all__ = ["BrokerConfig", "load_config"]

_logger = logging.getLogger(__name__)

ENVIRONMENT_PREFIX: Final = "EXACTLOG_"
# Variables with the same prefix that are not broker configuration. Any other unknown one is rejected as a typo.
ENVIRONMENT_OTHERS: Final = frozenset(
    {
        "EXACTLOG_BOOTSTRAP",
        "EXACTLOG_COMMAND_CONFIG",
        "EXACTLOG_COMPILED",
        "EXACTLOG_COMPILE_BROKER",
        "EXACTLOG_INTERPRETED",
        "EXACTLOG_JOURNAL_STORE",
        "EXACTLOG_KILL_AT",
        "EXACTLOG_OUTBOX_DATABASE",
        "EXACTLOG_PROJECTION_DATABASE",
        "EXACTLOG_REGISTRY",
        "EXACTLOG_REGISTRY_LOGIN",
        "EXACTLOG_SWEEP_CRASH_TOKEN",
        "EXACTLOG_TO_REGISTRY",
        # commonly set by images, compose files and installation scripts
        "EXACTLOG_HOME",
        "EXACTLOG_IMAGE",
        "EXACTLOG_IMAGE_TAG",
        "EXACTLOG_TAG",
        "EXACTLOG_VERSION",
        # read by exactlog.journal.eventsourcing
        "EXACTLOG_REPLICATE",
        "EXACTLOG_REPLICATION_FACTOR",
        "EXACTLOG_STORE_URL",
        "EXACTLOG_TOPIC",
        "EXACTLOG_TRANSACTIONAL_ID",
        "EXACTLOG_URL",
    }
)
FILE_TABLE: Final = "broker"
_KAFKA_MARKER: Final = "meta.properties"


class Setting(Struct, frozen=True):
    """An unparsed configuration value and its source."""

    key: ConfigKey
    name: str
    text: str
    source: str


def load_config(
    file: Path | None = None,
    *,
    overrides: Iterable[tuple[str, str]] = (),
    overrides_from: str = "the command line",
    environment: Mapping[str, str] | None = None,
) -> BrokerConfig:
    """Merge flags (`overrides`), the environment and the file, in that order of precedence.

    Raises:
        ConfigError: a key is unknown, a value is invalid, a key and its alias have different values, or the file cannot
            be read. The message names the key and its source.
    """
    layers = (
        _settings_of_file(file) if file is not None else [],
        _settings_of_environment(environment or {}),
        [_setting(name, text, source=overrides_from) for name, text in overrides],
    )
    settings = _resolve(layers)
    config = validate_broker_config({name: setting.text for name, setting in settings.items()})
    if isinstance(config, InvalidConfig):
        raise ConfigError(_with_sources(config, settings), hint=config.hint)
    if config.has_http and "http.token" in settings and not config.http_token:  # typically an unset shell variable
        _logger.warning("http.token in %s is empty, so HTTP does not require a token", settings["http.token"].source)
    is_from_kafka = "data.dir" not in settings and config.data_dir is not None
    if is_from_kafka and os.access(f"{config.data_dir}/{_KAFKA_MARKER}", os.F_OK):
        raise ConfigError(
            f"{config.data_dir} is a data directory of Apache Kafka, which exactlog cannot open",
            hint="Pass --data-dir with another directory. It takes precedence over log.dirs.",
        )
    return config


def _resolve(layers: Iterable[list[Setting]]) -> dict[str, Setting]:
    by_given_name: dict[str, Setting] = {}
    for layer in layers:
        by_given_name |= _one_layer(layer)
    by_key: dict[str, Setting] = {}
    for setting in by_given_name.values():
        _reject_conflict(by_key.get(setting.key.name), setting)
        by_key[setting.key.name] = setting
    return by_key


def _one_layer(layer: list[Setting]) -> dict[str, Setting]:
    by_given_name: dict[str, Setting] = {}
    for setting in layer:
        _reject_conflict(by_given_name.get(setting.name), setting)
        by_given_name[setting.name] = setting
    return by_given_name


def _reject_conflict(one: Setting | None, other: Setting) -> None:
    if one is not None and one.text.strip() != other.text.strip():
        first, second = ("one", "another") if other.key.type is ConfigType.PASSWORD else (one.text, other.text)
        raise ConfigError(
            f"configuration {other.key.name} has two different values: "
            f"{first} (from {one.source}) and {second} (from {other.source})",
            hint="Keep one of them.",
        )


def _with_sources(invalid: InvalidConfig, settings: Mapping[str, Setting]) -> str:
    given_as = {
        key: name for name, (key, _) in reversed(list(TRANSLATED.items())) if name in settings and key not in settings
    }
    sources = [settings[name].source for key in invalid.keys if (name := given_as.get(key, key)) in settings]
    return f"{invalid.reason} (from {' and '.join(sources)})" if sources else invalid.reason


def _setting(name: str, text: str, *, source: str) -> Setting:
    key = find_broker_config_key(name)
    if isinstance(key, UnknownConfig):
        raise ConfigError(
            f"unknown configuration {name} (from {source})",
            hint=key.hint or "Remove the setting. docs/reference/configuration.md lists every key.",
        )
    return Setting(key, name, text, source)


def _settings_of_environment(environment: Mapping[str, str]) -> list[Setting]:
    names = {_variable_suffix(name): name for key in BROKER_CONFIG_KEYS for name in (key.name, *key.aliases)}
    names |= {_variable_suffix(name): name for name in INERT_BROKER_KEYS}
    settings = []
    for variable, text in environment.items():
        if not variable.startswith(ENVIRONMENT_PREFIX) or variable in ENVIRONMENT_OTHERS:
            continue
        if is_service_variable(variable, text):
            continue
        suffix = variable.removeprefix(ENVIRONMENT_PREFIX)
        if suffix not in names:
            if suffix.startswith("CLIENT_"):  # read by exactlog.journal.eventsourcing
                continue
            hint = unknown_key_hint(
                suffix.lower().replace("_", "."),
                [name.replace("_", ".") for name in names.values()],
                spell=lambda name: ENVIRONMENT_PREFIX + _variable_suffix(name),
            )
            hint = hint or "Unset the variable. docs/reference/configuration.md lists every key."
            raise ConfigError(f"unknown configuration {variable} (from the environment)", hint=hint)
        settings.append(_setting(names[suffix], text, source=f"environment variable {variable}"))
    return settings


def _variable_suffix(name: str) -> str:
    return name.replace(".", "_").upper()


def _settings_of_file(file: Path) -> list[Setting]:
    try:
        if file.suffix.lower() == ".properties":
            properties = parse_properties(file.read_bytes()).items()
            return [_setting(name, text, source=f"{file}, line {line}") for name, (text, line) in properties]
        document = tomllib.loads(decode_text(file.read_bytes()))
    except OSError as error:
        raise ConfigError(f"cannot read configuration file {file}: {error.strerror}") from error
    except InputError as error:
        raise ConfigError(f"cannot read configuration file {file}: {error}", hint=error.hint) from error
    except RecursionError:
        raise ConfigError(f"configuration file {file} is not valid TOML: it is nested too deeply") from None
    except ValueError as error:
        hint = _hint_for_invalid_toml(error)
        raise ConfigError(f"configuration file {file} is not valid TOML: {error}", hint=hint) from error
    foreign = [name for name in document if name != FILE_TABLE]
    table = document.get(FILE_TABLE, {})
    if foreign or not isinstance(table, dict):
        what = f"the top-level key {foreign[0]!r}" if foreign else "a value instead of a table"
        raise ConfigError(
            f"configuration file {file} has {what}; only the table [{FILE_TABLE}] is allowed",
            hint=f"Put the keys under a line [{FILE_TABLE}].",
        )
    return [_setting(name, _text_of_toml(name, value, file), source=str(file)) for name, value in _flatten(table)]


def _hint_for_invalid_toml(error: ValueError) -> str:
    if "Cannot overwrite a value" in str(error):
        return 'Set each key once, and quote a key that starts with another key: "connections.max.idle.ms" = 1000.'
    return f'Write a [{FILE_TABLE}] line, then lines like flush.mode = "commit", or name a Kafka file *.properties.'


def _flatten(table: Mapping[str, object], prefix: str = "") -> Iterable[tuple[str, object]]:
    for name, value in table.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{name}.")
        else:
            yield prefix + name, value


def _text_of_toml(name: str, value: object, file: Path) -> str:
    match value:
        case bool() | int() | float() | str():
            return format_config_value(value)
        case list() if all(isinstance(member, str) for member in value):
            return ",".join(value)
        case _:
            raise ConfigError(
                f"configuration {name} has a value of an unsupported type (from {file})",
                hint="Use a string, a number, a list of strings, true or false.",
            )
