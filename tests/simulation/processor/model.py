"""The records of a seed, and the memory that its processes share."""

import ctypes
import mmap
from typing import NamedTuple

_ORDERS_MAX = 4_096
PROCESSES_MAX = 4_096


class Order(NamedTuple):
    """The value of an input record.

    Attributes:
        previous: the number of the previous order with the same key, or None.
        behavior: "good" succeeds, and "flaky" fails once in each process, or once for each retry step.
            "outage" often raises an error of `wait_on`. "poison" fails until the handler is fixed.
        wait_s: how long the handler takes.
    """

    number: int
    previous: int | None
    behavior: str
    wait_s: float


class Invoice(NamedTuple):
    """The value of an output record, and also a row. With a database, `nth` counts the invoices of its key."""

    topic: str
    partition: int
    offset: int
    number: int
    key: str
    nth: int

    @property
    def source(self):
        return self.topic, self.partition, self.offset


class SharedState(ctypes.Structure):
    """Facts that outlast a killed worker. They have no lock, because a worker could be killed while it holds one.

    Attributes:
        finished: for each order, whether a call has let its partition continue.
        decided: for each order, whether a call has succeeded or has found it to be poison.
        failures: with retry steps, how often each flaky order has failed.
        placed_at: for each order, a time by which the log had it, or 0.
        fixed_below: poison orders with a lower number succeed.
        calls_until_signal: if positive, each call counts it down, and the last one sends `signal` to its own process.
        overlapping_calls: about how many calls began during another call of their process.
        is_work_held: whether all calls wait. A loop of blocks waits between its poll and its block instead.
        has_held_work: whether a worker has begun such a wait.
        counted: how many records each process has counted in its metrics, at the remainder of its id.
    """

    _fields_ = (
        ("finished", ctypes.c_bool * _ORDERS_MAX),
        ("decided", ctypes.c_bool * _ORDERS_MAX),
        ("failures", ctypes.c_int * _ORDERS_MAX),
        ("placed_at", ctypes.c_double * _ORDERS_MAX),
        ("fixed_below", ctypes.c_int),
        ("calls_until_signal", ctypes.c_int),
        ("signal", ctypes.c_int),
        ("overlapping_calls", ctypes.c_int),
        ("is_work_held", ctypes.c_bool),
        ("has_held_work", ctypes.c_bool),
        ("counted", ctypes.c_int * PROCESSES_MAX),
    )

    @classmethod
    def create(cls):
        """Return a state that this process shares with all processes that are forked from it."""
        return cls.from_buffer(mmap.mmap(-1, ctypes.sizeof(cls)))
