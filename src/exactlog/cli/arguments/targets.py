"""Parses `TOPIC[:PARTITION]` arguments."""

from exactlog.cli.errors import InvalidUsageError
from exactlog.core.text.quantities import whole_number


def split_target(target: str) -> tuple[str, int | None]:
    """Split `TOPIC` or `TOPIC:PARTITION`. The partition is None if it was not given.

    Raises:
        InvalidUsageError: the partition is not a number.
    """
    topic, colon, partition = target.partition(":")
    if colon and whole_number(partition) is None:
        raise InvalidUsageError(f"{target!r} is not of the form TOPIC or TOPIC:PARTITION")
    return topic, whole_number(partition)
