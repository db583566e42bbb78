"""Checks the boolean arguments of the public API."""

from typing import Final

_CORRECT_AS_TRUTH_VALUE: Final = frozenset({"1", "on", "t", "true", "y", "yes"})


def check_flags(**flags: object) -> None:
    """Raise `TypeError` for a string such as "false", which would turn an option like `accept_loss` on."""
    for name, flag in flags.items():
        if isinstance(flag, str) and flag and flag.strip().lower() not in _CORRECT_AS_TRUTH_VALUE:
            raise TypeError(f"{name} must be True or False, not the str {flag!r:.80}")
