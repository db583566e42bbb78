"""The named character classes of RE2, as tests of one character."""

import string
import unicodedata
from collections.abc import Callable
from typing import Final

type CharacterTest = Callable[[str], bool]

WORD: Final = frozenset(string.ascii_letters + string.digits + "_")
_GRAPHIC: Final = string.ascii_letters + string.digits + string.punctuation

PERL_CLASSES: Final = {"w": WORD, "s": frozenset("\t\n\f\r "), "d": frozenset(string.digits)}
r"""`\w`, `\s` and `\d`. The capital letters negate them."""

POSIX_CLASSES: Final = {
    "alnum": frozenset(string.ascii_letters + string.digits),
    "alpha": frozenset(string.ascii_letters),
    "ascii": frozenset(map(chr, range(128))),
    "blank": frozenset(" \t"),
    "cntrl": frozenset(map(chr, (*range(32), 127))),
    "digit": frozenset(string.digits),
    "graph": frozenset(_GRAPHIC),
    "lower": frozenset(string.ascii_lowercase),
    "print": frozenset(_GRAPHIC + " "),
    "punct": frozenset(string.punctuation),
    "space": frozenset(string.whitespace),
    "upper": frozenset(string.ascii_uppercase),
    "word": WORD,
    "xdigit": frozenset(string.hexdigits),
}

_CATEGORIES: Final = {"C": "cfos", "L": "lmotu", "M": "cen", "N": "dlo", "P": "cdefios", "S": "ckmo", "Z": "lps"}


def unicode_class(name: str) -> CharacterTest | None:
    """Return the test for `Any` or a general category such as `L` or `Nd`, or None for another name."""
    if name == "Any":
        return lambda _: True
    kinds = [name[:1] + second for second in _CATEGORIES.get(name[:1], "") if name[1:] in {"", second}]
    return (lambda char: unicodedata.category(char) in kinds) if kinds else None


def ignoring_case(test: CharacterTest) -> CharacterTest:
    """Return a test that also accepts the other case of each accepted character."""
    return lambda char: any(len(each) == 1 and test(each) for each in (char, char.lower(), char.upper()))


def negated(test: CharacterTest) -> CharacterTest:
    return lambda char: not test(char)
