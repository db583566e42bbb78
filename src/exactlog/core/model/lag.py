"""The two kinds of lag.

`offset_lag` is the distance from a reader's offset to the end. `unread` counts the committed records in that range,
without markers, aborted records and the gaps that compaction leaves. Earlier releases called both `lag`.
"""


class HasOffsetLag:
    """The base class of a report whose field `lag` counts offsets."""

    __slots__ = ()
    lag: int

    @property
    def offset_lag(self) -> int:
        """The number of offsets left. `lag` is its older name."""
        return self.lag
