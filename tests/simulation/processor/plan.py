"""The settings that a seed chooses, and the names that all seeds share."""

from dataclasses import dataclass, replace
from random import Random

from exactlog.eos.processing.job import mark_of

GROUP = "billing"
INVOICES = "invoices"
LETTERS = "failed"
TIMEOUTS = "timeouts"
EXPIRED = "expired"
RETURNS = "returns"
"""The input that deploys add and remove."""
ADDED_STEP_S = 0.3
TIMEOUT_S = 3
"""The timeout of sessions and transactions. Freezes and outages last for about this long, so that some outlast it."""

BROKER_CONFIG = {
    "group.min.session.timeout.ms": 1_000,
    "group.consumer.session.timeout.ms": TIMEOUT_S * 1_000,
    "group.consumer.heartbeat.interval.ms": 500,
    "check_interval_ms": 500,
}

# A plain scheme stands for a URL, and one with a driver for a SQLAlchemy engine.
_ASYNC_DATABASES = ("sqlite+aiosqlite", "postgresql+asyncpg", "postgresql+psycopg_async")
_DATABASES = ("sqlite", "sqlite+pysqlite", "postgresql", "postgresql+psycopg", *_ASYNC_DATABASES)
_MIXED_SHARES = {"eager": 0.15, "cooperative": 0.6, "consumer": 0}


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The settings of one seed.

    Attributes:
        kind: "blocks" is a loop of transaction blocks. "database", "serial" and "concurrent" are processors.
        is_mixed: whether each start of a worker chooses between `protocol` and the consumer protocol.
        keeps_refill: whether a restarted worker always gets `refill=True`, or only after it has asked for that.
        delay_s: the delay of `TIMEOUTS`, or 0 if the handler sets no timeouts.
        steps_s: the processor's `retry_delays_s`.
        takes_lists: whether the processor has a batch handler.
        has_deploys: whether releases add and remove `RETURNS` and a last step.
        starts_again: whether the group is deleted after some retries, and then starts with an empty database.
        has_skew: whether some orders come from a clock that is far ahead or behind.
        reads_returns: whether this release reads `RETURNS`.
    """

    seed: int
    kind: str
    protocol: str
    workers: int
    batch_records_max: int
    concurrency: int
    database: str
    is_serializable: bool
    is_async: bool
    is_named: bool
    has_pattern: bool
    keeps_refill: bool
    is_mixed: bool
    delay_s: float
    steps_s: tuple[float, ...]
    takes_lists: bool
    has_deploys: bool
    starts_again: bool
    has_skew: bool
    reads_returns: bool = False

    @property
    def subscription(self):
        return ["^orders.*" if self.has_pattern else "orders", *self.delays_s, *[RETURNS] * self.reads_returns]

    @property
    def delays_s(self):
        return {TIMEOUTS: self.delay_s} if self.delay_s else {}

    @property
    def retry_topics(self):
        """The topics of the steps, and that of the step which a deploy can add."""
        return [f"{GROUP}.exactlog-retry-{step + 1}" for step in range(len(self.steps_s) + self.has_deploys)]

    def sets_timeout(self, number):
        return bool(self.delay_s) and number % 3 == 0

    @property
    def protocols(self):
        return [self.protocol, "consumer"] if self.is_mixed else [self.protocol]

    def using(self, protocol):
        """Return the plan of a worker with this protocol."""
        # With the consumer protocol, a named processor takes a transaction timeout for a successor, and stops.
        return replace(self, protocol=protocol, is_named=self.is_named and protocol != "consumer")

    def client_ids(self, name):
        """Return the ids that a worker's clients can have in any release."""
        releases = (replace(self, reads_returns=each).subscription for each in (False, True))
        return [name, *(name + mark_of(topics) for topics in releases)]

    def client_settings(self, servers, name):
        """Return confluent-kafka's settings for a worker's producer, and those for its consumer."""
        common = {"bootstrap.servers": servers, "client.id": name, "log_level": 2, "reconnect.backoff.max.ms": 500}
        producer = common | {"transaction.timeout.ms": TIMEOUT_S * 1_000}
        consumer = common | {"topic.metadata.refresh.interval.ms": 1_000}
        if self.protocol == "consumer":
            return producer, consumer | {"group.protocol": "consumer"}
        if self.protocol == "cooperative":
            consumer["partition.assignment.strategy"] = "cooperative-sticky"
        return producer, consumer | {"session.timeout.ms": TIMEOUT_S * 1_000, "heartbeat.interval.ms": 500}


def plan_of(seed):
    random = Random(f"plan {seed}")
    [kind] = random.choices(["database", "serial", "concurrent", "blocks"], [56, 18, 18, 8])
    database = random.choice(_DATABASES) if kind == "database" else ""
    protocol = random.choice(["eager", "eager", "cooperative", "consumer"])
    changes = Random(f"changes {seed}")
    return Plan(
        seed=seed,
        kind=kind,
        protocol=protocol,
        workers=random.choice([2, 2, 3]),
        batch_records_max=random.choice([1, 3, 10, 1_000]),
        concurrency=random.choice([2, 5, 50]) if kind == "concurrent" else 1,
        database=database,
        is_serializable=database.startswith("postgresql") and random.random() < 0.3,
        is_async=database in _ASYNC_DATABASES if database else random.random() < 0.5,
        is_named=protocol != "consumer" and random.random() < 0.5,
        has_pattern=random.random() < 0.4,
        keeps_refill=random.random() < 0.5,
        # A loop of blocks relies on the broker's ownership check, which a group of both protocols does not have.
        is_mixed=kind != "blocks" and random.random() < _MIXED_SHARES[protocol],
        delay_s=0 if kind == "blocks" else random.choice([0, 0, 0.2, 2]),
        steps_s=() if kind == "blocks" else random.choice([(), (), (), (1,), (0, 0.3), (0.2, 1, 0.2)]),
        takes_lists=kind in {"database", "serial"} and random.random() < 0.4,
        has_deploys=kind != "blocks" and changes.random() < 0.4,
        starts_again=kind != "blocks" and changes.random() < 0.3,
        has_skew=kind != "blocks" and changes.random() < 0.4,
    )
