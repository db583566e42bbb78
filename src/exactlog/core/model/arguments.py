"""Checks the arguments that callers pass to the libraries, with one check for each kind.

Python iterates over almost anything, so a wrong collection rarely fails by itself. A string yields its letters, a frame
its columns and a named tuple its fields, and the call then succeeds with other items than the caller meant.
"""

import math
import operator
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, SupportsFloat, SupportsIndex, cast

from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.time_units import reason_time_is_implausible

_PLAIN_COLLECTIONS: Final = frozenset({list, tuple, frozenset})  # They skip the other tests, which are slow.
_SINGLE_HINT: Final = "put a single value in a list: [value]"
_FRAME_HINT: Final = "a frame yields its columns, so pass a list with one item for each row"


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

    def number(self, name: str, value: object, *, lowest: float = -math.inf) -> float:
        """Return a duration or a limit that need not be whole, such as `hours * 3.6e6`."""
        if not isinstance(value, int | float) and not isinstance(value, SupportsFloat):
            raise self.wrong_type(f"{name} must be a number, not {type(value).__name__}")
        number = float(value)
        if math.isnan(number) or number < lowest:
            raise self.wrong_value(f"{name} must be a number of at least {lowest}, not {value!r}")
        return number

    def time_ms(self, name: str, value: object) -> None:
        """Require None or milliseconds since 1970. This rejects the same units as a command or a URL does."""
        if value is None:
            return
        number = self.number(name, value)
        if math.isfinite(number) and (reason := reason_time_is_implausible(int(number))) is not None:
            raise self.wrong_value(f"{name} {value} {reason}")

    def collection(self, name: str, values: object) -> None:
        """Require a collection that selects something, such as ids. The keys of a dict are one too."""
        if type(values) in _PLAIN_COLLECTIONS:
            return
        if _is_frame(values):
            raise self._not_a_list(name, values, _FRAME_HINT)
        is_iterable = isinstance(values, Iterable) or hasattr(type(values), "__getitem__")
        if isinstance(values, str | bytes | bytearray | memoryview) or not is_iterable:
            raise self._not_a_list(name, values, _SINGLE_HINT)

    def names(self, name: str, values: object) -> tuple[str, ...]:
        """Return a collection of names. A single string is one name."""
        if isinstance(values, str):
            return (values,)
        self.collection(name, values)
        return tuple(self.text(f"each of {name}", each) for each in cast("Iterable[object]", values))

    def items(self, name: str, values: object) -> None:
        """Require a collection whose items are stored. A dict or an object with fields is one item, so it is not."""
        if type(values) in _PLAIN_COLLECTIONS:
            return
        self.collection(name, values)
        if isinstance(values, Mapping) or _yields_fields(values):
            raise self._not_a_list(name, values, _SINGLE_HINT)

    def ordered_items(self, name: str, values: object) -> None:
        """Require `items` that have an order."""
        if is_unordered(values):
            raise self.wrong_type(f"{name} must be a list, not a set, which has no order")
        self.items(name, values)
        if not hasattr(type(values), "__iter__"):  # such as one event whose fields are read with brackets
            raise self._not_a_list(name, values, _SINGLE_HINT)

    def pairs(self, name: str, values: object) -> list[tuple[str, object]]:
        """Return the names and values of a collection of pairs, such as headers."""
        self.collection(name, values)
        pairs = []
        for pair in cast("Iterable[object]", values):
            match pair:  # Unlike unpacking, a pattern does not take the string "id" for a pair.
                case (str() as key, value):
                    pairs.append((self.text(f"a name in {name}", key), value))
                case _:
                    raise self.wrong_type(f"{name} must hold (name, value) pairs with a str name, not {pair!r:.80}")
        return pairs

    def exception_types(self, name: str, values: object) -> tuple[type[BaseException], ...]:
        """Return a collection of exception types. A single type is a collection of one."""
        types = tuple(values) if isinstance(values, Iterable) else (values,)
        if not all(isinstance(each, type) and issubclass(each, BaseException) for each in types):
            message = f"{name} must hold exception types, not {values!r:.80}"
            raise self._with_hint(message, f"for example, pass {name}=(ConnectionError, TimeoutError)")
        return types

    def _not_a_list(self, name: str, values: object, hint: str) -> Exception:
        return self._with_hint(f"{name} must be a list, not {type(values).__name__}", hint)

    def _with_hint(self, message: str, hint: str) -> Exception:
        if issubclass(self.wrong_type, ExactlogError):
            return self.wrong_type(message, hint=hint)
        return self.wrong_type(f"{message}; {hint}")


def is_unordered(values: object) -> bool:
    """Return whether a collection may yield its items in another order in the next run."""
    return isinstance(values, set | frozenset) and len(values) > 1


def _yields_fields(values: object) -> bool:
    """Recognize a named tuple, a row of Spark or SQLAlchemy, and a pydantic model without an `__iter__` of its own."""
    if isinstance(values, tuple):
        return hasattr(values, "_fields") or hasattr(values, "__fields__")
    kind = values.__class__
    if getattr(kind, "_fields", None):  # A Django query has `_fields` too, but not on its class.
        return True
    iterating = next((each for each in kind.__mro__ if "__iter__" in vars(each)), object)
    return iterating.__name__ == "BaseModel" and iterating.__module__.startswith("pydantic.")


def _is_frame(values: object) -> bool:
    """Recognize a table of pandas, Polars, Arrow, DuckDB or Spark without importing them.

    `columns` alone would also match a SQLAlchemy result, which does yield rows.
    """
    kind = type(values)
    return hasattr(kind, "columns") and (hasattr(kind, "dtypes") or hasattr(kind, "schema"))
