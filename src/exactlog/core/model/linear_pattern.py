r"""Linear-time matching of regular expressions that come from untrusted clients.

Kafka accepts RE2 patterns from clients. Python's `re` backtracks, so a 20-character pattern could block the broker
indefinitely. This module simulates an NFA instead (Thompson's construction). It supports RE2's syntax, except ``\C``
and the classes of Unicode scripts. Google's own library is not used, because it has no wheel for every platform on
which a broker installs.
"""

import re
import sys
from collections.abc import Callable
from itertools import pairwise
from typing import Final

from msgspec import Struct

from exactlog.core.model.character_classes import (
    PERL_CLASSES,
    POSIX_CLASSES,
    WORD,
    CharacterTest,
    ignoring_case,
    negated,
    unicode_class,
)
from exactlog.core.model.limits import PATTERN_LENGTH_MAX, PATTERN_STEPS_MAX

_REPEAT_MAX: Final = 1_000
"""RE2's limit for ``{m,n}``."""


class InvalidPattern(Struct, frozen=True):
    """The reason why a pattern cannot be compiled."""

    reason: str


type _Anchor = Callable[[str, str], bool]
"""Tests the characters before and after a position. They are empty at the ends of the text."""


class _Malformed(Exception):  # noqa: N818  never leaves this module
    """A parse error, which `compile` converts to `InvalidPattern`."""


class _Step(Struct):
    """An NFA state. It consumes one character, branches, or accepts.

    Attributes:
        test: the predicate for the next character, or None if the state consumes no input.
        anchor: the condition on the position, if the state has one.
        next_steps: the successor states.
    """

    test: CharacterTest | None = None
    anchor: _Anchor | None = None
    next_steps: list[int] = []


class LinearPattern:
    """A compiled pattern."""

    def __init__(self, steps: list[_Step], first: int, last: int) -> None:
        self._steps = steps
        self._first = first
        self._last = last

    @classmethod
    def compile(cls, pattern: str) -> LinearPattern | InvalidPattern:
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
        at = self._closure([self._first], "", text[:1])
        for index, character in enumerate(text):
            reached = [
                step_after
                for number in at
                if (test := self._steps[number].test) is not None and test(character)
                for step_after in self._steps[number].next_steps
            ]
            if not reached:
                return False
            at = self._closure(reached, character, text[index + 1 : index + 2])
        return self._last in at

    def _closure(self, numbers: list[int], before: str, after: str) -> set[int]:
        """Return the states reachable from `numbers` without consuming input (the epsilon closure)."""
        closed: set[int] = set()
        stack = list(numbers)
        while stack:
            number = stack.pop()
            if number in closed:
                continue
            closed.add(number)
            step = self._steps[number]
            if step.test is None and (step.anchor is None or step.anchor(before, after)):
                stack += step.next_steps
        return closed


class _Parser:
    """A recursive-descent parser that builds the NFA. A fragment is a pair of an entry and an empty exit state."""

    def __init__(self, pattern: str) -> None:
        self.steps: list[_Step] = []
        self._pattern = _QUOTED.sub(_escape_quoted, pattern)
        self._at = 0
        self._depth = 0
        self._flags: frozenset[str] = frozenset()

    def parse(self) -> tuple[int, int]:
        fragment = self._alternatives()
        if self._at < len(self._pattern):
            raise _Malformed("it has an unmatched )")
        return fragment

    # --- steps --------------------------------------------------------------------------------------------------

    def _step(self, test: CharacterTest | None = None, anchor: _Anchor | None = None) -> int:
        if len(self.steps) >= PATTERN_STEPS_MAX:
            raise _Malformed(f"it needs more than {PATTERN_STEPS_MAX} automaton states")
        self.steps.append(_Step(test, anchor, []))
        return len(self.steps) - 1

    def _link(self, *numbers: int) -> None:
        for before, after in pairwise(numbers):
            self.steps[before].next_steps.append(after)

    def _consuming(self, test: CharacterTest) -> tuple[int, int]:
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
            if self._take_flags(ending=")"):  # they last until the end of the enclosing group
                continue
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

    def _match(self, syntax: re.Pattern[str]) -> re.Match[str] | None:
        """Consume some syntax if it comes next."""
        found = syntax.match(self._pattern, self._at)
        if found is not None:
            self._at = found.end()
        return found

    def _take_flags(self, *, ending: str) -> bool:
        found = _FLAGS.match(self._pattern, self._at)
        if found is None or found["ending"] != ending:
            return False
        self._at, self._flags = found.end(), self._flags.union(found["set"]).difference(found["cleared"] or "")
        return True

    def _atom(self) -> tuple[int, int]:
        if self._peek() == "(":
            return self._group()
        if (found := self._match(_ANCHOR)) is not None:
            by_line = _LINE_ANCHORS if "m" in self._flags else {}
            step = self._step(anchor=by_line.get(found[0], _ANCHORS[found[0]]))
            return step, step
        if self._quantifier() is not None:
            raise _Malformed("a quantifier has nothing to repeat")
        if self._match(_ANY) is not None:
            excluded = "" if "s" in self._flags else "\n"
            return self._consuming(lambda char: char != excluded)
        if self._peek() == "[":
            return self._consuming(self._character_class())
        return self._consuming(self._named_class() or self._in_any_case(self._literal().__eq__))

    def _group(self) -> tuple[int, int]:
        outer_flags = self._flags
        if not self._take_flags(ending=":") and self._match(_GROUP_START) is None:
            raise _Malformed("(? must begin a named group or flags; RE2 has no lookaround")
        self._depth += 1
        if self._depth > _DEPTH_MAX:
            raise _Malformed(f"groups are nested more than {_DEPTH_MAX} deep")
        fragment = self._alternatives()
        self._depth -= 1
        self._flags = outer_flags
        if self._take() != ")":
            raise _Malformed("a group is not closed")
        return fragment

    # --- characters ---------------------------------------------------------------------------------------------

    def _in_any_case(self, test: CharacterTest, *, is_negated: bool = False) -> CharacterTest:
        """Apply the flag `i`. A negation comes afterwards, so that it excludes both cases."""
        test = ignoring_case(test) if "i" in self._flags else test
        return negated(test) if is_negated else test

    def _named_class(self) -> CharacterTest | None:
        if (found := self._match(_PERL_CLASS)) is not None:
            return self._in_any_case(PERL_CLASSES[found[1].lower()].__contains__, is_negated=found[1].isupper())
        if (found := self._match(_UNICODE_CLASS)) is None:
            return None
        test = unicode_class(found["letter"] or found["name"])
        if test is None:
            raise _Malformed(f"{found[0]} is not a Unicode category; classes of scripts are not supported")
        return self._in_any_case(test, is_negated=(found["p"] == "P") != bool(found["not"]))

    def _literal(self) -> str:
        if (found := self._match(_CODE_POINT)) is not None:
            number = int(found["octal"], 8) if found["octal"] else int(found["short"] or found["long"], 16)
            if number > sys.maxunicode:
                raise _Malformed(f"{found[0]} is not a character")
            return chr(number)
        character = self._take()
        if character != "\\":
            return character
        character = self._take()
        if character not in _CONTROLS and (character.isalnum() or not character.isascii()):
            raise _Malformed(f"the escape \\{character} is not supported")
        return _CONTROLS.get(character, character)

    def _character_class(self) -> CharacterTest:
        self._take()
        is_negated = self._peek() == "^"
        self._at += is_negated
        tests: list[CharacterTest] = []
        while self._peek() != "]" or not tests:
            tests.append(self._posix_class() or self._named_class() or self._range())
        self._at += 1
        return lambda char: any(test(char) for test in tests) != is_negated

    def _posix_class(self) -> CharacterTest | None:
        if (found := self._match(_POSIX_CLASS)) is None:
            return None
        if found["name"] not in POSIX_CLASSES:
            raise _Malformed(f"{found[0]} is not a character class")
        return self._in_any_case(POSIX_CLASSES[found["name"]].__contains__, is_negated=bool(found["not"]))

    def _range(self) -> CharacterTest:
        low = high = self._literal()
        if self._peek() == "-" and not self._pattern.startswith("-]", self._at):
            self._at += 1
            high = self._literal()
        if high < low:
            raise _Malformed(f"the range {low}-{high} is empty")
        return self._in_any_case(lambda char: low <= char <= high)


def _escape_quoted(found: re.Match[str]) -> str:
    r"""Replace ``\Q...\E`` by its characters as escapes, and keep any other escape."""
    return found[0] if found[1] is None else "".join(f"\\x{{{ord(char):x}}}" for char in found[1])


_DEPTH_MAX: Final = 50
_COUNT: Final = re.compile(r"\{(0|[1-9][0-9]{0,7})(?:(,)(0|[1-9][0-9]{0,7})?)?\}")
_QUOTED: Final = re.compile(r"\\Q(.*?)(?:\\E|\Z)|\\.", re.DOTALL)
_FLAGS: Final = re.compile(r"\(\?(?P<set>[imsU]*)(?:-(?P<cleared>[imsU]+))?(?P<ending>[:)])")
_GROUP_START: Final = re.compile(r"\(\?P?<\w+>|\((?!\?)")
_ANY: Final = re.compile(r"\.")
_ANCHOR: Final = re.compile(r"[$^]|\\[AzbB]")
_PERL_CLASS: Final = re.compile(r"\\([dswDSW])")
_POSIX_CLASS: Final = re.compile(r"\[:(?P<not>\^?)(?P<name>\w*):\]")
_UNICODE_CLASS: Final = re.compile(r"\\(?P<p>[pP])(?:(?P<letter>\w)|\{(?P<not>\^?)(?P<name>\w*)\})")
_CODE_POINT: Final = re.compile(
    r"\\(?:(?P<octal>0[0-7]{0,2}|[1-7][0-7]{1,2})|x(?P<short>[0-9a-fA-F]{2})|x\{(?P<long>[0-9a-fA-F]+)\})"
)
_CONTROLS: Final = {"n": "\n", "t": "\t", "r": "\r", "f": "\f", "v": "\v", "a": "\a"}
_ANCHORS: Final[dict[str, _Anchor]] = {
    **dict.fromkeys(("^", r"\A"), lambda before, _: not before),
    **dict.fromkeys(("$", r"\z"), lambda _, after: not after),
    r"\b": lambda before, after: (before in WORD) != (after in WORD),
    r"\B": lambda before, after: (before in WORD) == (after in WORD),
}
_LINE_ANCHORS: Final[dict[str, _Anchor]] = {
    "^": lambda before, _: before in {"", "\n"},
    "$": lambda _, after: after in {"", "\n"},
}
