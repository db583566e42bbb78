"""Parses the `KEY=VALUE` arguments that configure a topic or a broker."""

from exactlog.cli.settings import split_assignment
from exactlog.core.text.quantities import setting_in_units


def split_setting(assignment: str) -> tuple[str, str]:
    """Split `key=value`. A duration or a size is converted for the broker."""
    name, value = split_assignment(assignment)
    if name.endswith("cleanup.policy"):  # kafka-configs.sh needs brackets around a list
        return name, value.removeprefix("[").removesuffix("]")
    return name, setting_in_units(name, value)
