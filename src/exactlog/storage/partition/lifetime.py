"""A stand-in for weak references to a partition."""

from typing import Final
from weakref import WeakSet


class Lifetime:
    """Is freed with the partition that owns it. A compiled `PartitionLog` cannot be a weak key itself."""

    __slots__ = ("__weakref__",)


DELETED_IN_MEMORY: Final[WeakSet[Lifetime]] = WeakSet()
"""This process's deleted partitions that are not freed yet. Each is a reference cycle, so it needs a collection."""
