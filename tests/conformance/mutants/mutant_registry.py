"""The registry of mutants. Each breaks the broker in one way and lists the findings that the checker may report."""

import itertools
from collections.abc import Callable
from typing import NamedTuple

OURS = "written"
"""The prefix of the workload's topics. Mutants leave internal topics alone."""


class Mutant(NamedTuple):
    """One way to break the broker.

    `breaks(patch, hit)` installs the fault, and calls `hit` each time the fault has an effect. The checker must then
    report at least one of `kinds`.
    """

    name: str
    kinds: frozenset
    breaks: Callable
    crashes: int = 0
    dies_at: str | None = None
    engine: str | None = None


MUTANTS = {}


def mutant(name, *kinds, crashes=0, dies_at=None, engine=None):
    def register(breaks):
        MUTANTS[name] = Mutant(name, frozenset(kinds), breaks, crashes, dies_at, engine)
        return breaks

    return register


def wrap(patch, owner, name, make):
    """Replace a function with `make(real)`."""
    patch.setattr(owner, name, make(getattr(owner, name)))


def every(count):
    """Return a function that is true once in every `count` calls."""
    numbers = itertools.count(1)
    return lambda: next(numbers) % count == 0


def is_ours(topic_partition):
    return topic_partition.topic.startswith(OURS)
