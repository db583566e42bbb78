"""What a decision about a share partition leaves to the broker."""

from uuid import UUID

from msgspec import Struct


class WindowChanged(Struct, frozen=True):
    """Records were released or finished, so a waiting fetch may continue.

    Attributes:
        share_partition: the group id, the topic id and the partition index.
        exhausted: the offsets that have reached the delivery limit.
    """

    share_partition: tuple[str, UUID, int]
    exhausted: tuple[range, ...]
