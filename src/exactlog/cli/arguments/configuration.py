"""Parses the `KEY=VALUE` arguments that configure a topic or a broker."""

from exactlog.cli.settings import split_assignment
from exactlog.core.model.time_units import duration_in_ms


def split_setting(assignment: str) -> tuple[str, str]:
    """Split `key=value`. A key that ends in `.ms` may have a duration, which is converted for the broker."""
    name, value = split_assignment(assignment)
    duration_ms = duration_in_ms(value.strip())
    if name.endswith(".ms") and duration_ms is not None:
        return name, str(duration_ms)
    if name.endswith("cleanup.policy"):  # kafka-configs.sh needs brackets around a list
        return name, value.removeprefix("[").removesuffix("]")
    return name, value
