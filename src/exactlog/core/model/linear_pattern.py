r"""Linear-time matching of regular expressions that come from untrusted clients.

Kafka accepts RE2 patterns from clients. Python's `re` backtracks, so a 20-character pattern could block the broker
indefinitely. This module simulates an NFA instead (Thompson's construction). It supports the syntax that RE2 and Python
share and that is useful for filtering names: literals, ``.``, classes ``[a-z]`` ``[^...]``, ``\d \w \s`` and their
negations, groups ``(...)`` ``(?:...)``, ``|``, ``* + ?`` and ``{m,n}`` with their lazy forms, ``^`` and ``$``.
"""

import re
import string
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from typing import Final, TypeAlias

from msgspec import Struct

from exactlog.core.model.limits import PATTERN_LENGTH_MAX, PATTERN_STEPS_MAX

_REPEAT_MAX: Final = 1_000
"""RE2's limit for ``{m,n}``."""


class InvalidPattern(Struct, frozen=True):
    """The reason why a pattern cannot be compiled."""

    reason: str


_Test: TypeAlias = Callable[[str], bool]


class _Malformed(Exception):  # noqa: N818  never leaves this module
    """A parse error, which `compile` converts to `InvalidPattern`."""


class _Step(Struct):
    """An NFA state. It consumes one character, branches, or accepts.

    Attributes:
        test: the predicate for the next character, or None if the state consumes no input.
        anchor: `start` or `end` if the state is an anchor.
        next_steps: the successor states.
    """

    test: _Test | None = None
    anchor: str = ""
    next_steps: list[int] = []


class LinearPattern:
    """A compiled pattern."""

    def __init__(self, steps: list[_Step], first: int, last: int) -> None:
        self._steps = steps
        self._first = first
        self._last = last

    @classmethod
    def compile(cls, pattern: str) -> "LinearPattern | InvalidPattern":
        """Compile a pattern. Return `InvalidPattern` if it is malformed, too long or needs too many states."""
        if len(pattern) > PATTERN_LENGTH_MAX:
            return InvalidPattern(f"it has {len(pattern)} characters, and the limit is {PATTERN_LENGTH_MAX}")
        parser = _Parser(pattern)
        try:
            first, last = parser.parse()
        except _Malformed as error:
            return InvalidPattern(str(error))
        return cls(parser.steps, first, last)

    def matches(self, text: str) -> bool:
        """Return whether the whole text matches."""
        at = self._closure([self._first], is_start=True, is_end=not text)
        for index, character in enumerate(text):
            reached = [
                step_after
                for number in at
                if (test := self._steps[number].test) is not None and test(character)
                for step_after in self._steps[number].next_steps
            ]
            if not reached:
                return False
            at = self._closure(reached, is_start=False, is_end=index == len(text) - 1)
        return self._last in at

    def _closure(self, numbers: list[int], *, is_start: bool, is_end: bool) -> set[int]:
        """Return the states reachable from `numbers` without consuming input (the epsilon closure)."""
        closed: set[int] = set()
        stack = list(numbers)
        while stack:
            number = stack.pop()
            if number in closed:
                continue
            closed.add(number)
            step = self._steps[number]
            holds = (step.anchor != "start" or is_start) and (step.anchor != "end" or is_end)
            if step.test is None and holds:
                stack += step.next_steps
        return closed


class _Parser:
    """A recursive-descent parser that builds the NFA. A fragment is a pair of an entry and an empty exit state."""

    def __init__(self, pattern: str) -> None:
        self.steps: list[_Step] = []
        self._pattern = pattern
        self._at = 0
        self._depth = 0

    def parse(self) -> tuple[int, int]:
        fragment = self._alternatives()
        if self._at < len(self._pattern):
            raise _Malformed("it has an unmatched )")
        return fragment

    # --- steps --------------------------------------------------------------------------------------------------

    def _step(self, test: _Test | None = None, anchor: str = "") -> int:
        if len(self.steps) >= PATTERN_STEPS_MAX:
            raise _Malformed(f"it needs more than {PATTERN_STEPS_MAX} automaton states")
        self.steps.append(_Step(test, anchor, []))
        return len(self.steps) - 1

    def _link(self, *numbers: int) -> None:
        for before, after in pairwise(numbers):
            self.steps[before].next_steps.append(after)

    def _consuming(self, test: _Test) -> tuple[int, int]:
        first, last = self._step(test), self._step()
        self._link(first, last)
        return first, last

    # --- grammar ------------------------------------------------------------------------------------------------

    def _peek(self) -> str:
        return self._pattern[self._at : self._at + 1]

    def _take(self) -> str:
        character = self._peek()
        if not character:
            raise _Malformed("it ends unexpectedly")
        self._at += 1
        return character

    def _alternatives(self) -> tuple[int, int]:
        first, last = self._step(), self._step()
        while True:
            begin, end = self._sequence()
            self._link(first, begin)
            self._link(end, last)
            if self._peek() != "|":
                return first, last
            self._at += 1

    def _sequence(self) -> tuple[int, int]:
        first = last = self._step()
        while self._peek() not in {"", "|", ")"}:
            begin, end = self._repeated()
            self._link(last, begin)
            last = end
        return first, last

    def _repeated(self) -> tuple[int, int]:
        start = self._at
        fragment = self._atom()
        bounds = self._quantifier()
        if bounds is None:
            return fragment
        if self._peek() == "?":  # a lazy quantifier matches the same texts
            self._at += 1
        if self._quantifier() is not None or self._peek() in {"*", "+"}:
            raise _Malformed("a quantifier has nothing to repeat")
        resume_at, (least, most) = self._at, bounds
        first = last = self._step()
        for count in range(most if most is not None else max(least, 1)):
            if count:
                self._at = start
                fragment = self._atom()
            after = self._step()
            self._link(last, fragment[0])
            self._link(fragment[1], after)
            if count >= least:
                self._link(last, after)
            if most is None and count + 1 >= least:
                self._link(after, fragment[0])
            last = after
        self._at = resume_at
        return first, last

    def _quantifier(self) -> tuple[int, int | None] | None:
        match self._peek():
            case "*":
                bounds: tuple[int, int | None] = 0, None
            case "+":
                bounds = 1, None
            case "?":
                bounds = 0, 1
            case "{" if (found := _COUNT.match(self._pattern, self._at)) is not None:
                least, has_comma, most = found.groups()
                self._at = found.end()
                limits = int(least), (int(most) if most else None) if has_comma else int(least)
                if limits[0] > _REPEAT_MAX or (limits[1] is not None and not limits[0] <= limits[1] <= _REPEAT_MAX):
                    raise _Malformed(f"{found.group()} is not an ascending range within 0 to {_REPEAT_MAX}")
                return limits
            case _:
                return None
        self._at += 1
        return bounds

    def _atom(self) -> tuple[int, int]:
        character = self._take()
        match character:
            case "(":
                return self._group()
            case "[":
                return self._consuming(self._character_class())
            case ".":
                return self._consuming(lambda char: char != "\n")
            case "^" | "$":
                step = self._step(anchor="start" if character == "^" else "end")
                return step, step
            case "\\":
                return self._consuming(self._escape())
            case "*" | "+" | "?":
                raise _Malformed(f"{character} has nothing to repeat")
            case _:
                return self._consuming(partial(str.__eq__, character))

    def _group(self) -> tuple[int, int]:
        if self._peek() == "?":
            if not self._pattern.startswith("?:", self._at):
                raise _Malformed("the only supported (? group is (?:...)")
            self._at += 2
        self._depth += 1
        if self._depth > _DEPTH_MAX:
            raise _Malformed(f"groups are nested more than {_DEPTH_MAX} deep")
        fragment = self._alternatives()
        self._depth -= 1
        if self._take() != ")":
            raise _Malformed("a group is not closed")
        return fragment

    def _escape(self) -> _Test:
        character = self._take()
        test = _CLASSES.get(character)
        if test is not None:
            return test
        literal = _CONTROLS.get(character, character)
        if literal == character and (character.isalnum() or not character.isascii()):
            raise _Malformed(f"the escape \\{character} is not supported")
        return partial(str.__eq__, literal)

    def _character_class(self) -> _Test:
        is_negated = self._peek() == "^"
        self._at += is_negated
        tests: list[_Test] = []
        while self._peek() != "]" or not tests:
            tests.append(self._class_member())
        self._at += 1
        return lambda char: any(test(char) for test in tests) != is_negated

    def _class_member(self) -> _Test:
        low = self._take()
        if low == "[" and self._peek() == ":":
            raise _Malformed("named character classes are not supported")
        if low == "\\":
            test = self._escape()
            if not isinstance(test, partial):
                return test
            low = test.args[0]
        if self._peek() != "-" or self._pattern.startswith("-]", self._at):
            return partial(str.__eq__, low)
        self._at += 1
        high = self._take()
        if high == "\\":
            test = self._escape()
            if not isinstance(test, partial):
                raise _Malformed("a range ends in a character class")
            high = test.args[0]
        if high < low:
            raise _Malformed(f"the range {low}-{high} is empty")
        return lambda char: low <= char <= high


_DEPTH_MAX: Final = 50
_COUNT: Final = re.compile(r"\{(\d{1,4})(,)?(\d{1,4})?\}")
_CONTROLS: Final = {"n": "\n", "t": "\t", "r": "\r", "f": "\f", "v": "\v", "a": "\a"}
_WORD: Final = frozenset(string.ascii_letters + string.digits + "_")
_SPACE: Final = frozenset("\t\n\f\r ")
_DIGIT: Final = frozenset(string.digits)
_CLASSES: Final[dict[str, _Test]] = {
    "w": _WORD.__contains__,
    "s": _SPACE.__contains__,
    "d": _DIGIT.__contains__,
    "W": lambda char: char not in _WORD,
    "S": lambda char: char not in _SPACE,
    "D": lambda char: char not in _DIGIT,
}
