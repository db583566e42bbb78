"""One seed's choices, disturbances, steps and failures."""

import asyncio
import time
from collections import Counter
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

HANG_S = 180
"""A call that takes this long hangs. It is above every timeout of the libraries, and above a transaction's."""

DEADLINE_S = 30
"""The default deadline of a request to the broker, and of one to PostgreSQL."""

actor = ContextVar("actor", default="")
"""The name of the current task in the steps. Tasks that it starts inherit the name."""
is_undisturbed = ContextVar("is_undisturbed", default=False)


@contextmanager
def setting(variable, value):
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


def undisturbed():
    """Make the store calls of a block, and the connections that it opens, instant and reliable."""
    return setting(is_undisturbed, True)


@dataclass
class Call:
    """The outcome of one call of a library."""

    name: str
    start: float
    end: float = 0.0
    result: object = None
    error: Exception | None = None
    is_cancelled: bool = False

    @property
    def has_returned(self):
        return self.error is None and not self.is_cancelled

    @property
    def outcome(self):
        if self.is_cancelled:
            return "was cancelled"
        return f"returned {self.result!r}" if self.error is None else f"raised {self.error!r}"

    def __str__(self):
        return f"{self.name} ({self.start:.4f} to {self.end:.4f}) {self.outcome}"


class Outage(NamedTuple):
    """A period in which the "broker" refuses connections, or the "network" or the "store" does not respond."""

    of: str
    start: float
    end: float

    def seconds_of(self, call):
        """Return how long a call has run during the outage. It is negative if they did not overlap."""
        return min(call.end, self.end) - max(call.start, self.start)


class World:
    """The surroundings of a workload.

    A *point* names a place where a call can be delayed, such as "before head". Each seed makes other points slow,
    because a race needs one task to stall while the others continue at full speed.

    Attributes:
        folder: an empty directory.
        store_url: the store that the command line names, or None if the seed chooses one.
        broker: the running `SimulatedBroker`.
        failures: the first detail of each kind of failure.
        counts: how often things happened, for the summary of a search.
        expected_errors: parts of the logged errors that the workload causes on purpose.
        outage: the seed's long `Outage`, once it has begun.
    """

    def __init__(self, seed, folder, *, is_real_time=False, store_url=None):
        self.seed = seed
        self.folder = folder
        self.is_real_time = is_real_time
        self.store_url = store_url
        self.broker = None
        self.random = Random(seed)
        self.loss_rate = self.pick(0, 0, 0.002, 0.01)
        self.cancel_rate = self.pick(0, 0, 0.1)
        self.stall_rate = self.pick(0.002, 0.01, 0.03)
        self.slow_point_share = 0.12
        self.steps = []
        self.failures = {}
        self.counts = Counter()
        self.expected_errors = []
        self.outage = None
        self._stall_rates = {}
        self._losses = []
        self._is_calm = False
        self._start = time.monotonic()

    @property
    def now(self):
        """The seconds since the seed began."""
        return time.monotonic() - self._start

    def pick(self, *choices):
        return self.random.choice(choices)

    def chance(self, probability):
        return self.random.random() < probability

    def step(self, *details):
        """Record a step. Its details are formatted only if it is printed, so they must not change."""
        self.steps.append((self.now, actor.get(), details))

    def check(self, is_right, kind, *details):
        """Record a failure unless `is_right`. A search groups the failures of its seeds by `kind`."""
        if not is_right:
            self.step("FAILURE:", kind, *details)
            self.failures.setdefault(kind, " ".join(map(str, details)))

    # --- disturbances -------------------------------------------------------------------------------------------------

    def calm_down(self):
        """End all stalls, losses and cancellations, so that the final checks can demand success."""
        self._is_calm = True

    def delay(self, point):
        """Return the seconds that a call spends at a point."""
        if point not in self._stall_rates:
            self._stall_rates[point] = 0.2 if self.chance(self.slow_point_share) else self.stall_rate
        if self._is_calm or not self.chance(self._stall_rates[point]):
            return self.random.random() * 0.002
        return self.random.random() * self.pick(0.03, 0.1, 0.3, 1)

    async def pause(self, point):
        await asyncio.sleep(self.delay(point))

    def is_lost(self, point):
        """Return whether the connection is lost at a point."""
        is_lost = not self._is_calm and self.chance(self.loss_rate)
        if is_lost:
            self.note_loss(point)
        return is_lost

    def note_loss(self, point):
        self.step("lost:", point)
        self._losses.append(self.now)

    def had_loss(self, call):
        """Return whether a loss can explain a temporary error. A client may notice a loss a little later."""
        is_in_outage = self.outage is not None and self.outage.seconds_of(call) >= 0
        return is_in_outage or any(call.start - 2 <= at <= call.end for at in self._losses)

    async def run_outage(self, of, seconds):
        self.outage = Outage(of, self.now, self.now + seconds)
        self.step(self.outage)
        self.counts["outages"] += 1
        await (self.broker.restart(seconds) if of == "broker" else asyncio.sleep(seconds))
        self.note_loss("the outage has ended")

    def outage_left_s(self, of):
        return max(0, self.outage.end - self.now) if self.outage is not None and self.outage.of == of else 0

    # --- tasks --------------------------------------------------------------------------------------------------------

    async def call(self, name, work, *, may_cancel=True, cancel_rate=0):
        """Await `work`, sometimes cancel it, and return its `Call`. The workload must check the call's error."""
        is_impatient = may_cancel and not self._is_calm and self.chance(max(cancel_rate, self.cancel_rate))
        timeout = asyncio.timeout(self.random.random() * self.pick(0.01, 0.1) if is_impatient else HANG_S)
        call = Call(name, self.now)
        with setting(actor, name):
            self.step("begins")
            try:
                async with timeout:
                    call.result = await work
            except Exception as error:  # noqa: BLE001  the call carries it
                call.is_cancelled = timeout.expired() and isinstance(error, TimeoutError)
                call.error = None if call.is_cancelled else error
            call.end = self.now
            self.step(call.outcome)
        if timeout.expired():
            self.note_loss("a cancelled request closes its connection")
        self.check(is_impatient or not timeout.expired(), "a call hangs", call)
        self.counts["calls"] += 1
        if not call.has_returned:
            self.counts["cancelled" if call.is_cancelled else type(call.error).__name__] += 1
        return call

    @asynccontextmanager
    async def running(self, name, work):
        """Run a coroutine in the background until the block ends, and then raise its error if it has failed."""
        with setting(actor, name):
            task = asyncio.create_task(work)
        try:
            yield task
        finally:
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                task.result()
