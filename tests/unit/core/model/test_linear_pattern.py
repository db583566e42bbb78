"""`LinearPattern` matches like Python's `re` but in linear time, and rejects invalid patterns."""

import random
import re

import pytest

from exactlog.core.model.linear_pattern import InvalidPattern, LinearPattern

ATOMS = ("a", "b", "c", ".", "[ab]", "[^a]", r"\d", r"\w", r"\S", r"\.", "[a-c1]", "[]a]", "[a-]")
QUANTIFIERS = ("*", "+", "?", "{2}", "{1,2}", "{0,1}", "{2,}", "*?", "{0}")


def draw_pattern(chance, depth=0):
    kind = chance.random()
    if depth > 3 or kind < 0.35:
        return chance.choice(ATOMS)
    if kind < 0.55:
        return draw_pattern(chance, depth + 1) + draw_pattern(chance, depth + 1)
    if kind < 0.7:
        return f"(?:{draw_pattern(chance, depth + 1)}|{draw_pattern(chance, depth + 1)})"
    if kind < 0.9:
        return f"({draw_pattern(chance, depth + 1)}){chance.choice(QUANTIFIERS)}"
    return chance.choice(("^", "")) + draw_pattern(chance, depth + 1) + chance.choice(("$", ""))


def compiled(pattern):
    found = LinearPattern.compile(pattern)
    assert isinstance(found, LinearPattern), found
    return found


@pytest.mark.parametrize("seed", range(20))
def test_random_patterns_match_like_python_re(seed):
    chance = random.Random(seed)
    for _ in range(60):
        pattern = draw_pattern(chance)
        judge, ours = re.compile(pattern, re.ASCII), compiled(pattern)
        for _ in range(10):
            text = "".join(chance.choices("abc1. ", k=chance.randint(0, 6)))
            assert ours.matches(text) == (judge.fullmatch(text) is not None), (pattern, text)


@pytest.mark.parametrize(
    ("pattern", "text"),
    [("app-.*", "app-7"), (r"a\-b", "a-b"), ("a{", "a{"), ("", ""), ("(|a)", ""), (r"[\d-]+", "1-2"), (r"[\[\]]", "]")],
)
def test_pattern_matches_its_example(pattern, text):
    assert compiled(pattern).matches(text)


@pytest.mark.parametrize(
    "pattern",
    [
        "(", "a)", "[", "[a", "*a", "a**", "a+*", "(?=a)", "(?x)a", r"\1", r"\Z", "\\", "a{2,1}", "a{1001}", "[b-a]",
        r"[a-\d]", "[[:odd:]]", r"\p{Greek}", r"\x{110000}", "(" * 60 + ")" * 60, "(a{500}){500}", "x" * 1_001,
    ],
)  # fmt: skip
def test_invalid_or_oversized_pattern_is_rejected_with_a_reason(pattern):
    rejected = LinearPattern.compile(pattern)

    assert isinstance(rejected, InvalidPattern)
    assert rejected.reason


@pytest.mark.parametrize(
    ("pattern", "matching", "other"),
    [
        ("(?i)Orders-.*", "oRDERS-eu", "order-eu"),
        ("a(?i:b)c", "aBc", "aBC"),
        ("(a(?i)b|c)d", "Cd", "CD"),
        ("(?i)a(?-i)b", "Ab", "AB"),
        ("(?i)[^a]", "b", "A"),
        ("(?s)a.b", "a\nb", "ab"),
        ("(?m)a$\n^b", "a\nb", "ab"),
        ("(?P<team>[[:alpha:]]+)-(?<id>[[:^alpha:]]+)", "web-17", "web-x"),
        (r"\Aa\b.\Bb\z|a\b-\bb", "a-b", "aab"),
        (r"\Qa.b\E+", "a.bb", "a-b"),
        (r"\\Q", r"\Q", ""),
        (r"\x41\x{42}\103", "ABC", "abc"),
        (r"\pL\p{Nd}\P{Lu}\p{^L}", "é7a-", "é7A-"),
    ],
)
def test_re2_syntax_is_supported(pattern, matching, other):
    assert compiled(pattern).matches(matching)
    assert not compiled(pattern).matches(other)


def test_nested_quantifiers_do_not_backtrack():
    assert not compiled("(a+)+").matches("a" * 1_000 + "b")
