"""Reports how close the broker is to each limit on things that accumulate."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from exactlog.broker.services import BrokerServices
from exactlog.core.group.shard import GroupShard
from exactlog.core.model import limits
from exactlog.core.model.metrics import report_limit
from exactlog.core.security.security_state_format import ACLS_MAX, USERS_MAX
from exactlog.core.transaction.shard import TransactionShard
from exactlog.storage.partition.committed_log import CommittedLog

if TYPE_CHECKING:
    from exactlog.core.group.share.machine import ShareMachine


def report_limits(broker: BrokerServices) -> None:
    """Register the gauges for partitions, coordinators and users. Other components register their own."""
    _report_partitions(broker)
    _report_transactions(broker)
    _report_groups(broker)
    _report_share_groups(broker)
    report_limit(broker.metrics, "users", USERS_MAX, lambda: len(broker.access.state.users))
    report_limit(broker.metrics, "acls", ACLS_MAX, lambda: len(broker.access.state.acls))


def _report_partitions(broker: BrokerServices) -> None:
    def report(name: str, limit: int, count: Callable[[CommittedLog], int]) -> None:
        def fullest() -> int:
            return max((count(partition.committed) for partition in broker.topics.open_partitions()), default=0)

        report_limit(broker.metrics, name, limit, fullest)

    report("partition_producers", limits.PRODUCERS_PER_PARTITION_MAX, lambda log: len(log.producers))
    report("partition_origins", limits.ORIGINS_PER_PARTITION_MAX, lambda log: len(log.table.origins))


def _report_transactions(broker: BrokerServices) -> None:
    def report(name: str, limit: int, count: Callable[[TransactionShard], int]) -> None:
        def fullest() -> int:
            return max((count(runner.machine) for runner in broker.transactions.runners()), default=0)

        report_limit(broker.metrics, name, limit, fullest)

    report("transactional_ids", broker.config.transactional_ids_max, lambda shard: shard.id_count)
    report("open_transactions", limits.OPEN_TRANSACTIONS_MAX, lambda shard: shard.open_count)
    report("open_transaction_partitions", limits.OPEN_TRANSACTION_PARTITIONS_MAX, lambda shard: shard.open_partitions)


def _report_groups(broker: BrokerServices) -> None:
    def report(name: str, limit: int, counts: Callable[[GroupShard], Iterable[int]]) -> None:
        def fullest() -> int:
            return max((count for runner in broker.groups.runners() for count in counts(runner.machine)), default=0)

        report_limit(broker.metrics, name, limit, fullest)

    config = broker.config
    report("pending_offset_bytes", limits.PENDING_OFFSETS_BYTES_MAX, lambda shard: [shard.pending_offset_bytes])
    report("group_members", config.group_max_size, lambda shard: (len(group.members) for group in shard.classic_groups))
    report(
        "group_pending_members",
        limits.PENDING_MEMBERS_PER_GROUP_MAX,
        lambda shard: (len(group.pending) for group in shard.classic_groups),
    )
    report(
        "consumer_group_members",
        config.group_consumer_max_size,
        lambda shard: (len(group.members) for group in shard.consumer_groups),
    )
    report("group_metadata_bytes", limits.GROUP_METADATA_BYTES_MAX, _metadata_sizes)


def _report_share_groups(broker: BrokerServices) -> None:
    def report(name: str, limit: int, counts: Callable[["ShareMachine"], Iterable[int]]) -> None:
        def fullest() -> int:
            machines = filter(None, (runner.machine.shares for runner in broker.groups.runners()))
            return max((count for machine in machines for count in counts(machine)), default=0)

        report_limit(broker.metrics, name, limit, fullest)

    config = broker.config
    sessions = broker.groups.share_sessions
    report("share_groups", limits.SHARE_GROUPS_MAX, lambda shares: [len(shares.groups), len(shares.overrides)])
    report("share_partitions", limits.SHARE_PARTITIONS_MAX, lambda shares: [shares.window_count])
    report(
        "share_group_members",
        config.group_share_max_size,
        lambda shares: (len(group.members) for group in shares.groups.values()),
    )
    report_limit(
        broker.metrics, "share_sessions", config.group_share_max_share_sessions, lambda: len(sessions.by_member)
    )
    report_limit(
        broker.metrics, "share_session_partitions", limits.SHARE_SESSION_PARTITIONS_MAX, sessions.count_partitions
    )


def _metadata_sizes(shard: GroupShard) -> Iterable[int]:
    yield from (group.size_bytes for group in shard.classic_groups)
    yield from (group.size_bytes for group in shard.consumer_groups)
