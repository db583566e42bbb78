"""Builds the error for corrupt data in a partition."""

from exactlog.core.model.errors import DamageError
from exactlog.pipeline.read.source import Slice


def damage_at(piece: Slice, offset: int, reason: object, *, hint: str = "") -> DamageError:
    """Return an error that names the topic, partition, first unreadable offset, version and reason."""
    version = "" if piece.version is None else f" as of version {piece.version}"
    return DamageError(
        f"topic {piece.topic}, partition {piece.partition}, offset {offset}{version} cannot be read: {reason}",
        hint=hint or "Run `exactlog log verify` to find the corruption.",
    )
