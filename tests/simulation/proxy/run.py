"""One seed: its settings, its topics, what its program has done, and the check of its output."""

import asyncio
import itertools
import random
import time
from collections import Counter

from exactlog.client import NewRecord, connect
from tests.support.written_topics import committed_values

PARTITIONS = (0, 1)
ORDERS_PER_PARTITION = 20
TIMEOUT_S = 20
"""For one call of a client. It outlasts every fault, so a call that needs it has stalled."""


class OwnAbortError(Exception):
    """The program has decided to abort."""


class Run:
    """A program copies each order to the invoices, in transactions. An invoice names its order and its attempt.

    Attributes:
        name: the client id, the group, the transactional id, and the start of the topics' names.
        progress_s: when the program last began an attempt.
    """

    def __init__(self, seed, address):
        self.seed = seed
        self.address = address
        self.name = f"seed-{seed}"
        self.orders, self.invoices, self.reports, self.letters = (
            f"{self.name}-{topic}" for topic in ("orders", "invoices", "reports", "letters")
        )
        self.random = random.Random(seed)
        self.request_timeout_ms = self.random.choice([1_000, 30_000])
        self.linger_ms = self.random.choice([0, 5])
        self.records_per_batch = self.random.choice([1, 2, 10_000])
        self.compression = self.random.choice(["none", "none", "gzip", "lz4"])
        self.counts = Counter()
        self.steps = []
        self._began_s = self.progress_s = time.monotonic()
        self._attempts = itertools.count()
        self._aborted = set()

    def log(self, *details):
        self.steps.append(" ".join([f"{time.monotonic() - self._began_s:7.3f}", *map(str, details)]))

    def count(self, event, *details):
        self.counts[event] += 1
        self.log(f"[{event}]", *details)

    def create_topics(self):
        async def create():
            async with connect(f"kafka://{self.address}") as client:
                for topic in (self.orders, self.invoices, self.letters):
                    await client.create_topic(topic, len(PARTITIONS))
                await client.create_topic(self.reports, 1, {"max.message.bytes": 1_000})
                for partition in PARTITIONS:
                    await client.append(self.orders, partition, [NewRecord(each) for each in _orders_of(partition)])

        asyncio.run(create())

    # --- the program's choices ----------------------------------------------------------------------------------

    def next_attempt(self, orders):
        """Return an attempt's number, and its records as (topic, partition, value). The broker may reject one."""
        attempt, self.progress_s = next(self._attempts), time.monotonic()
        outputs = [(self.invoices, self.random.choice(PARTITIONS), b"%b %d" % (order, attempt)) for order in orders]
        if self.random.random() < 0.15:
            outputs.insert(self.random.randint(0, len(outputs)), (self.reports, 0, self.random.randbytes(2_000)))
            self.count("rejected records")
        self.log("attempt", attempt, b" ".join(orders).decode())
        return attempt, outputs

    def batch_size(self):
        return self.random.randint(1, 4)

    def pause_s(self):
        """Return the length of the program's own work, during which the client sends and loses responses."""
        return self.random.choice([0, 0, 0.01, 0.03])

    def maybe_abort(self):
        if self.random.random() < 0.3:
            raise OwnAbortError

    def note_abort(self, attempt, cause):
        self._aborted.add(attempt)
        self.count("aborts", attempt, repr(cause))

    # --- the result ---------------------------------------------------------------------------------------------

    def failures(self):
        """Return each way in which the committed output is wrong. The program has committed all of its input."""
        invoices = [value.split() for value in committed_values(self.address, self.invoices)]
        handled = Counter([order for order, _ in invoices] + committed_values(self.address, self.letters))
        orders = [order for partition in PARTITIONS for order in _orders_of(partition)]
        found = {
            "lost": [order for order in orders if not handled[order]],
            "repeated": [order for order in orders if handled[order] > 1],
            "committed after an abort": [order for order, attempt in invoices if int(attempt) in self._aborted],
        }
        return [f"{kind}: {b' '.join(wrong).decode()}" for kind, wrong in found.items() if wrong]


def _orders_of(partition):
    return [b"%d/%d" % (partition, offset) for offset in range(ORDERS_PER_PARTITION)]
