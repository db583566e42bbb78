"""Checks the integers and strings that callers pass to the libraries."""

import operator
from typing import NamedTuple, SupportsIndex


class ArgumentChecks(NamedTuple):
    """The checks, with the errors that one library raises."""

    wrong_type: type[Exception]
    wrong_value: type[Exception]

    def integer(self, name: str, value: object, *, lowest: int = 0, highest: int = 2**63 - 1) -> int:
        """Return the value as an int, if it is an integer in the range."""
        # The first test spares the usual case the second, which is slow.
        if type(value) is not int and (isinstance(value, bool) or not isinstance(value, SupportsIndex)):
            raise self.wrong_type(f"{name} must be an integer, not {type(value).__name__}")
        number = operator.index(value)
        if not lowest <= number <= highest:
            raise self.wrong_value(f"{name} must be from {lowest} to {highest}, not {number}")
        return number

    def text(self, name: str, value: object, *, bytes_max: int | None = None) -> str:
        """Return the value, if it is a string that UTF-8 can encode within the limit."""
        if not isinstance(value, str):
            raise self.wrong_type(f"{name} must be a str, not {type(value).__name__}")
        try:
            size = len(value.encode())
        except UnicodeEncodeError as error:
            raise self.wrong_value(f"{name} cannot be encoded as UTF-8: {error}") from None
        if bytes_max is not None and size > bytes_max:
            raise self.wrong_value(f"{name} has {size} bytes, and the limit is {bytes_max}")
        return value
