"""The keys of the timers that a transaction coordinator sets."""

from msgspec import Struct


class TimeoutCheck(Struct, frozen=True):
    """Triggers the check for timed-out transactions."""


class ExpiryCheck(Struct, frozen=True):
    """Continues deleting expired transactional ids when one decision could not take them all."""

    deletion_ms: int
    """The time with which the expiry began. It is earlier than the broker's clock if that is not trusted."""


class DeferralTimer(Struct, frozen=True):
    """Fails a deferred request that has waited too long for the previous transaction's markers."""

    transactional_id: str
    number: int
    """The request's arrival number."""
