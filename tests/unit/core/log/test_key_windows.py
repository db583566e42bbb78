"""Key conditions hold only if the window proves that the key is unchanged."""

from random import Random

import pytest

from exactlog.core.log.key_windows import KeyWindows, Window
from exactlog.core.protocol.messages.produce import KeyCondition


def condition(key, since, first=0, last=0):
    return KeyCondition(key=key, unchanged_since=since, first_number=first, last_number=last)


@pytest.fixture
def window():
    return Window(token=1, end=10)


@pytest.fixture
def keys(window):
    """Offsets 10 and 11 hold the keys a and n, whose last number is 7."""
    keys = KeyWindows()
    keys.add(window, [condition(b"a", 10), condition(b"n", 10, 6, 7)], [0, 0], end=12)
    return keys


@pytest.mark.parametrize(
    ("given", "shifts"),
    [
        (condition(b"b", 10), [0]),
        (condition(b"a", 12), [0]),
        (condition(b"a", 11), None),
        (condition(b"b", 9), None),
        (condition(b"b", 13), None),
        (condition(b"n", 10, 6, 6), [2]),
        (condition(b"n", 12, 8, 8), [0]),
        (condition(b"n", 10, 9, 9), None),
    ],
)
def test_condition_is_evaluated_against_the_last_batch_of_its_key(keys, window, given, shifts):
    assert keys.evaluate(window, [given], may_renumber=True) == shifts


def test_changed_key_fails_if_renumbering_is_not_allowed(keys, window):
    assert keys.evaluate(window, [condition(b"n", 10, 6, 6)], may_renumber=False) is None


@pytest.mark.parametrize("seed", range(5))
def test_changed_key_never_passes_despite_evictions_and_other_writers(seed):
    chance, keys = Random(seed), KeyWindows(keys_max=6)
    logs = {Window(token, 0): [] for token in (1, 2)}
    passed = 0
    for _ in range(500):
        window, log = chance.choice(list(logs.items()))
        key = bytes(60) + bytes([chance.randrange(8)])
        since = max(0, len(log) - chance.randrange(5))
        if chance.random() < 0.05:
            log.append(key)
            window.reach(len(log))
        elif keys.evaluate(window, [condition(key, since)], may_renumber=True) is not None:
            assert key not in log[since:]
            log.append(key)
            keys.add(window, [condition(key, since)], [0], end=len(log))
            passed += 1
    assert passed > 200
