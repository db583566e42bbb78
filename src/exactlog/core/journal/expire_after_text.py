"""Prints and parses a time to live in the syntax of Scala durations: "30 days", "100 minutes", "1 millisecond".

Like Scala, the parser accepts any white space, short units ("1 min", "30 h", "90s") and fractions ("1.5 h"). An integer
means milliseconds.
"""

import re
from fractions import Fraction
from typing import Final

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.model.errors import DecodeError

_UNITS: Final = (  # nanoseconds, printed name, accepted names
    (86_400_000_000_000, "day", "d day days"),
    (3_600_000_000_000, "hour", "h hr hrs hour hours"),
    (60_000_000_000, "minute", "m min mins minute minutes"),
    (1_000_000_000, "second", "s sec secs second seconds"),
    (1_000_000, "millisecond", "ms milli millis millisecond milliseconds"),
    (1_000, "microsecond", "µs μs micro micros microsecond microseconds"),
    (1, "nanosecond", "ns nano nanos nanosecond nanoseconds"),
)
_NS_PER_UNIT: Final = {name: ns for ns, _, names in _UNITS for name in names.split()}
_DURATION: Final = re.compile(r"([+-]?[0-9]{1,19}(?:\.[0-9]{1,9})?)([^\W\d_]+)")


def print_expire_after(expire_after: ExpireAfter) -> str:
    """Format the duration in the largest unit that divides it."""
    ns, unit = next((ns, unit) for ns, unit, _ in _UNITS if expire_after.ns % ns == 0)
    count = expire_after.ns // ns
    return f"{count} {unit}{'' if count == 1 else 's'}"


def parse_expire_after(written: object) -> ExpireAfter:
    """Parse a duration text or a number of milliseconds.

    Raises:
        DecodeError: the value is not a duration, or exceeds 292 years.
    """
    try:
        if isinstance(written, int) and not isinstance(written, bool):
            return ExpireAfter.of_ms(written)
        if isinstance(written, str):
            found = _DURATION.fullmatch("".join(written.split()))
            if found is not None and found[2] in _NS_PER_UNIT:
                return ExpireAfter(round(Fraction(found[1]) * _NS_PER_UNIT[found[2]]))
    except JournalInputError as error:
        raise DecodeError(f"expireAfter {written!r}: {error}") from None
    raise DecodeError(f'expireAfter must be a duration such as "30 days" or a number of milliseconds, not {written!r}')
