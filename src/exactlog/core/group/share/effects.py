"""What a decision about a share partition leaves to the broker."""

from uuid import UUID

from msgspec import Struct

from exactlog.core.group.share.failures import FailedRange


class WindowChanged(Struct, frozen=True):
    """Records were released or finished, so a waiting fetch may continue.

    Attributes:
        share_partition: the group id, the topic id and the partition index.
        failed: the offsets that have just failed.
        has_dead_letters: whether the rejected and exhausted ones wait for their dead letters.
        has_expired_lock: whether a member has just exceeded its time to acknowledge records.
    """

    share_partition: tuple[str, UUID, int]
    failed: tuple[FailedRange, ...] = ()
    has_dead_letters: bool = False
    has_expired_lock: bool = False
