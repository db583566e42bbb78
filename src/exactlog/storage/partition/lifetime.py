"""A stand-in for weak references to a partition."""


class Lifetime:
    """Is freed with the partition that owns it. A compiled `PartitionLog` cannot be a weak key itself."""

    __slots__ = ("__weakref__",)
