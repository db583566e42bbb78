"""The settings of one seed. Small limits make a short history cross the boundaries that a long one would."""

from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from exactlog.client.groups import MemberSettings
from exactlog.client.ports import ClientSettings
from exactlog.journal import JournalSettings, ReadBarrier
from exactlog.journal.replication.replicator import ReplicatorSettings
from tests.simulation.sizes import JOURNAL, drawn_sizes

_MEMBER = MemberSettings(session_timeout_ms=6_000, rebalance_timeout_ms=2_000, heartbeat_interval_ms=300)


def journal_settings(world):
    return JournalSettings(
        recent_bytes_max=world.pick(3_500, 6_000, 20_000, 2**20),
        barrier=ReadBarrier.MARK if world.chance(0.1) else ReadBarrier.END_OFFSET,
        head_cache=world.chance(0.7),
        pointer_ms=world.pick(100, 1_000),
        cache_wait_ms=world.pick(10, 1_000),
        cache_steps_max=world.pick(3, 10_000),
        cache_actions_max=world.pick(6, 10_000),
        buffer_actions_max=world.pick(0, 1_000),
        append_attempts_max=100,
        transaction_timeout_ms=8_000,
    )


def client_settings(world):
    return ClientSettings(backoff_ms=10, fetch_bytes_max=world.pick(1, 2_000, 2**20, 2**20))


def replicator_settings(world):
    records_max = world.pick(1, 5, 1_000)
    return ReplicatorSettings(poll_records_max=records_max, linger_ms=world.pick(0, 200), backoff_ms=10, member=_MEMBER)


@contextmanager
def chosen_constants(world):
    """Choose the sizes and the costs that have no setting. No result may depend on them."""
    constants = {"journal.projections.worker.MEMBER": _MEMBER}
    if world.chance(0.5):  # a subscription then never prefers a replay to lookups
        constants["journal.scans.subscription_states.LOOKUP_COST"] = 0
    if world.chance(0.5):  # as on Apache Kafka, each transaction then has markers, and a conflict aborts it
        constants["client.wire.direct_writer._has_feature"] = lambda _: False
    with ExitStack() as stack:
        world.step("the sizes are", stack.enter_context(drawn_sizes(world.seed, JOURNAL)))
        for name, value in constants.items():
            stack.enter_context(patch(f"exactlog.{name}", value))
        yield
