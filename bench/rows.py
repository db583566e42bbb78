"""The interface between `make bench` and the rows of its table."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from enum import Enum, auto


@dataclass(frozen=True)
class Durations:
    """How long a row runs its load."""

    run_s: float
    """The approximate length of one measured run."""
    warm_up_s: float
    """How long a peer on the JVM runs the same load before the first measured run."""


@dataclass(frozen=True)
class Sides:
    """The two sides of a row. Each call runs the load once and returns its figure, which is usually a rate."""

    ours: Callable[[], float]
    peer: Callable[[], float]


class Goal(Enum):
    """What a row's aim limits."""

    RATIO_AT_LEAST = auto()
    RATIO_AT_MOST = auto()
    OURS_AT_MOST = auto()


@dataclass(frozen=True)
class Row:
    """One comparison of exactlog with a peer."""

    name: str
    """The name that `--only` matches."""
    work: str
    """The row's label in the table and the chart, in at most 60 characters."""
    peer: str
    unit: str
    aim: float
    prepare: Callable[[Durations], AbstractContextManager[Sides]]
    """Starts and warms up both sides, and stops them on exit."""
    goal: Goal = Goal.RATIO_AT_LEAST
