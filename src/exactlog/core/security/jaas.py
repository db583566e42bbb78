"""Parses the value of Java's `sasl.jaas.config`. No error quotes an option's value, which may be a secret."""

import re
from typing import Final

from exactlog.core.model.errors import ConfigError

_QUOTED: Final = r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'"""
_GAP: Final = re.compile(r"(?:\s|/\*.*?\*/|//[^\n]*)*", re.DOTALL)  # white space and comments
_MODULE: Final = re.compile(r"(?:[\w$]+\.)+(\w+)\s+(?i:required|requisite|sufficient|optional)\b")
_OPTION: Final = re.compile(rf"""([\w.$-]+)\s*=\s*({_QUOTED}|[^\s"';]+)""")
_HINT: Final = 'Write one login module as CLASS required NAME="VALUE" ...;'


def parse_jaas(text: str) -> tuple[str, dict[str, str]]:
    """Return the login module's class without its package, and its options. Raises `ConfigError`."""
    module = _next(_MODULE, text, 0)
    if module is None:
        raise ConfigError("sasl.jaas.config does not start with a login module and its flag", hint=_HINT)
    options = {}
    position = module.end()
    while option := _next(_OPTION, text, position):
        options[option[1]] = _unquote(option[2])
        position = option.end()
    position = _skip_gap(text, position)
    if text.startswith(";", position):
        position = _skip_gap(text, position + 1)
    if position < len(text):
        raise ConfigError(f"sasl.jaas.config is malformed at character {position + 1}", hint=_HINT)
    return module[1], options


def _next(pattern: re.Pattern[str], text: str, position: int) -> re.Match[str] | None:
    return pattern.match(text, _skip_gap(text, position))


def _skip_gap(text: str, position: int) -> int:
    gap = _GAP.match(text, position)
    assert gap is not None, "it may be empty"
    return gap.end()


def _unquote(value: str) -> str:
    return re.sub(r"\\(.)", r"\1", value[1:-1]) if value[0] in "\"'" else value
