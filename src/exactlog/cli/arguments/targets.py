"""Parses `TOPIC[:PARTITION]` arguments."""

from exactlog.cli.errors import InvalidUsageError


def split_target(target: str) -> tuple[str, int | None]:
    """Split `TOPIC` or `TOPIC:PARTITION`. The partition is None if it was not given.

    Raises:
        InvalidUsageError: the partition is not a number.
    """
    topic, colon, partition = target.partition(":")
    if colon and not (partition.isascii() and partition.isdigit()):
        raise InvalidUsageError(f"{target!r} is not of the form TOPIC or TOPIC:PARTITION")
    return topic, int(partition) if colon else None
