"""Serves /metrics, /livez and /readyz.

The broker's own registry is exported unchanged. Metrics per topic, partition and group are computed at each scrape, so
they cost nothing on the write path. They use the names of Kafka's JMX exporter and of kafka_exporter.
"""

import logging
import os
import shutil
from asyncio.tasks import sleep
from collections import Counter as Totals

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from starlette.responses import Response

from exactlog.broker.services import BrokerServices, Membership
from exactlog.broker.topics.partition_lookup import offline_reason
from exactlog.client.transactions import OPEN_STATES
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.metrics import Histogram
from exactlog.http.caller import Caller
from exactlog.http.exchange import Exchange, json_response
from exactlog.http.group_metrics import GroupMetrics, measure_groups, print_groups
from exactlog.http.models import Health
from exactlog.http.problems import unavailable
from exactlog.monitoring.scrape import Scrape
from exactlog.storage.rate_limited_log import RateLimitedLog

_scrape_errors = RateLimitedLog(logging.getLogger(__name__), logging.WARNING)

_HEADERS = [(b"content-type", b"text/plain; version=0.0.4; charset=utf-8")]


async def live(_: Exchange) -> Response:
    """Respond as long as the event loop runs."""
    return json_response(Health("ok", []))


async def ready(exchange: Exchange) -> Response:
    """Respond with 503 while the coordinators cannot serve requests, or a follower cannot serve reads.

    Offline partitions and failed writes are only noted. A broker that stopped receiving requests because of them could
    not serve its other partitions, and would never see a write succeed again.
    """
    services = exchange.caller.services
    if exchange.server.waits.is_stopping:
        raise unavailable("the broker is shutting down")
    if services.cluster is not None and not services.cluster.is_current:
        raise unavailable("this member is out of sync, or the cluster has no leader")
    has_etcd = services.cluster is None or services.cluster.status().etcd_problem is None
    notes = [] if has_etcd else ["etcd is unavailable, so no failover is possible"]
    if services.is_follower:
        return json_response(Health("ok", notes))
    for name, coordinator in (("transaction", services.transactions), ("group", services.groups)):
        is_used = coordinator.partition_of("") is not None and (name == "group" or services.transactions.is_enabled)
        if is_used and (await coordinator.load_each()).missing:
            raise unavailable(f"the {name} coordinator is not loaded", "If this lasts, see the broker's log.")
    return json_response(Health("ok", [*health_notes(services), *notes]))


def health_notes(services: BrokerServices) -> list[str]:
    """Describe the problems of partitions. Probes are anonymous, so this names no topics or paths."""
    online = [log for log in services.topics.open_partitions() if log.failure is None]
    counts = {
        "offline partitions": _offline_count(services),
        "partitions whose last write failed": sum(log.storage_error is not None for log in online),
        "partitions that cannot publish a version": sum(log.is_publishing_stalled for log in online),
    }
    notes = [f"{what}: {count}" for what, count in counts.items() if count]
    if services.disk_reserve.shortage is not None:
        notes.append("the disk is full, so producers are rejected")
    return notes


async def metrics(exchange: Exchange) -> None:
    """Respond with all metrics in Prometheus's text format. The work ends if the client disconnects."""
    exchange.caller.require(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
    await exchange.unless_disconnected(_send_metrics(exchange))


async def _send_metrics(exchange: Exchange) -> None:
    caller, send = exchange.caller, exchange.send
    groups: list[GroupMetrics] | None = None
    omitted_count = 0
    try:
        if not caller.services.is_follower:
            groups, omitted_count = await measure_groups(caller)
    except (ExactlogError, OSError) as error:  # the other metrics matter most when something is broken
        _scrape_errors.log("groups", f"/metrics omits consumer groups: {error}")
    others = _print_others(caller, groups, omitted_count)
    await send({"type": "http.response.start", "status": 200, "headers": _HEADERS})
    for piece in print_groups(groups or ()):
        await send({"type": "http.response.body", "body": piece, "more_body": True})
        await sleep(0)
    await send({"type": "http.response.body", "body": others})


def _print_others(caller: Caller, groups: list[GroupMetrics] | None, omitted_count: int) -> bytes:
    scrape = Scrape()
    scrape.gauge("exactlog_group_metrics_available", "1 if this scrape includes the groups.", groups is not None)
    estimated = sum(not each.is_lag_exact for each in groups or ())
    scrape.gauge("exactlog_groups_with_estimated_lag", "Consumer groups whose lag is an upper bound.", estimated)
    scrape.gauge("exactlog_groups_omitted", "Long idle consumer groups that this scrape leaves out.", omitted_count)
    _add_registry(scrape, caller.services)
    _add_broker(scrape, caller)
    if not caller.services.is_follower:  # its open partitions would be counted twice in sums over all members
        _add_partitions(scrape, caller)
    if caller.services.cluster is not None:
        _add_cluster(scrape, caller.services.cluster)
    registry = CollectorRegistry()
    registry.register(scrape)
    ProcessCollector(registry=registry)
    return generate_latest(registry)


def _add_registry(scrape: Scrape, services: BrokerServices) -> None:
    scrape.add_registry(services.metrics)
    for family, labels, instrument in services.metrics.instruments():
        if family.name == "exactlog_requests_total" and not isinstance(instrument, Histogram):
            name = "kafka_network_requestmetrics_requests_total"
            scrape.counter(name, family.description, instrument.value, request=labels["api"])


def _add_broker(scrape: Scrape, caller: Caller) -> None:
    services = caller.services
    topics = services.topics.topics()
    for topic in topics:
        if caller.may_describe(topic.name):
            scrape.gauge("kafka_topic_partitions", "Partitions of the topic.", topic.partition_count, topic=topic.name)
    count = sum(topic.partition_count for topic in topics)
    scrape.gauge("kafka_brokers", "Brokers in the cluster.", len(services.view().brokers))
    scrape.gauge("kafka_server_replicamanager_partitioncount", "Partitions on this broker.", count)
    scrape.gauge(
        "kafka_controller_kafkacontroller_offlinepartitionscount", "Offline partitions.", _offline_count(services)
    )
    now_ms = services.clock.now_ms()
    started = [each.start_time_ms for each in services.transactions.descriptions() if each.state in OPEN_STATES]
    age_s = max(0, now_ms - min((at_ms for at_ms in started if at_ms >= 0), default=now_ms)) / 1000
    scrape.gauge("exactlog_transaction_age_seconds_max", "The age of the oldest open transaction.", age_s)
    if services.config.data_dir is not None and services.config.data_dir.exists():
        usage = shutil.disk_usage(services.config.data_dir)
        scrape.gauge("exactlog_disk_size_bytes", "The size of the data directory's file system.", usage.total)
        scrape.gauge("exactlog_disk_free_bytes", "Free space on the data directory's file system.", usage.free)
        inodes = os.statvfs(services.config.data_dir)
        scrape.gauge("exactlog_disk_inodes", "The inodes of that file system, or 0 if it has no limit.", inodes.f_files)
        scrape.gauge("exactlog_disk_free_inodes", "Free inodes on that file system.", inodes.f_favail)
        reserve = services.disk_reserve
        scrape.gauge("exactlog_disk_reserve_bytes", "The free space that producers cannot use.", reserve.reserve_bytes)
        scrape.gauge("exactlog_disk_full", "1 while only the reserve is free.", reserve.shortage is not None)


def _add_cluster(scrape: Scrape, membership: Membership) -> None:
    status, own_role = membership.status(), "follower" if membership.is_follower else "leader"
    for role in ("leader", "follower"):
        scrape.gauge("exactlog_cluster_role", "1 for the role of this member.", role == own_role, role=role)
    for name, description, value in (
        (
            "exactlog_cluster_has_leader",
            "1 if this member hears the leader, or leads and holds its lease.",
            status.leader is not None,
        ),
        ("exactlog_cluster_epoch", "The epoch, which rises with every takeover.", status.epoch),
        ("exactlog_cluster_members", "Registered members.", len(status.members)),
        (
            "exactlog_cluster_in_sync_members",
            "Members of the in-sync set.",
            sum(member.in_sync for member in status.members),
        ),
        ("exactlog_cluster_hint_bytes", "The size of this member's hints.", status.hint_bytes),
        ("exactlog_cluster_etcd_available", "1 if this member can read and write etcd.", status.etcd_problem is None),
        (
            "exactlog_cluster_differing_settings",
            "Settings that are not the same on all members.",
            len(status.differing_settings),
        ),
    ):
        scrape.gauge(name, description, value)
    scrape.gauge(
        "exactlog_cluster_differing_clocks",
        "Followers whose clocks are over a minute from this leader's.",
        len(status.clock_differences_s),
    )
    scrape.counter("exactlog_cluster_failovers_total", "Takeovers since this member started.", status.failovers)
    scrape.counter("exactlog_cluster_damage_total", "Times that this member has found damage.", status.damage_count)
    for member in status.members:
        node = str(member.node_id)
        scrape.gauge("exactlog_cluster_member_in_sync", "1 if the member is in sync.", member.in_sync, node_id=node)
        if member.condition is not None:
            name, description = "exactlog_cluster_member_condition", "1 for the condition of the member."
            scrape.gauge(name, description, 1, node_id=node, condition=member.condition)
        if member.copy_bytes_left is not None:
            name, description = "exactlog_cluster_copy_bytes_left", "Bytes that the member's copy or repair has left."
            scrape.gauge(name, description, member.copy_bytes_left, node_id=node)
        if member.entries_behind is not None:
            name, description = "exactlog_cluster_follower_lag_entries", "Committed entries that the member lacks."
            scrape.gauge(name, description, member.entries_behind, node_id=node)


def _add_partitions(scrape: Scrape, caller: Caller) -> None:
    records: Totals[str] = Totals()
    sizes: Totals[str] = Totals()
    for log in caller.services.topics.open_partitions():
        topic, partition = log.topic_partition
        if not caller.may_describe(topic):
            continue
        records[topic] += log.high_watermark - log.committed.opened_end_offset
        sizes[topic] += log.committed.size_bytes
        for name, description, value in (
            ("kafka_log_log_size", "Bytes in the partition's segments and delta log.", log.committed.stored_bytes),
            ("kafka_topic_partition_oldest_offset", "The log start offset.", log.log_start_offset),
            ("kafka_topic_partition_current_offset", "The high watermark.", log.high_watermark),
            ("kafka_log_log_logstartoffset", "The log start offset.", log.log_start_offset),
            ("kafka_log_log_logendoffset", "The high watermark.", log.high_watermark),
            (
                "kafka_cluster_partition_laststableoffsetlag",
                "Offsets that open transactions hide from read_committed consumers.",
                log.high_watermark - log.last_stable_offset,
            ),
            ("exactlog_partition_version", "The newest delta version.", log.table.version),
        ):
            scrape.gauge(name, description, value, topic=topic, partition=str(partition))
    for topic, count in records.items():
        scrape.counter(
            "kafka_server_brokertopicmetrics_messagesin_total", "Records and markers appended.", count, topic=topic
        )
        scrape.counter("kafka_server_brokertopicmetrics_bytesin_total", "Bytes appended.", sizes[topic], topic=topic)


def _offline_count(services: BrokerServices) -> int:
    topics = services.topics
    return sum(
        offline_reason(topics, topic.name, index) is not None
        for topic in topics.topics()
        for index in range(topic.partition_count)
    )
