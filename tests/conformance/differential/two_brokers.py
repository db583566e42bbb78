"""Starts the two brokers of a comparison."""

import uuid
from contextlib import contextmanager

from exactlog.testing import Broker as Exactlog
from tests.conformance.differential.comparison import Comparison
from tests.conformance.differential.held_markers import overtake_markers, stop_markers
from tests.conformance.differential.peer import Broker
from tests.peers.apache_kafka import ApacheKafka, kafka_jars
from tests.peers.gate import skip_without_peer
from tests.support.broker_fixtures import CHECKS_REPLICAS, NO_RETENTION

KEEP_EMPTY_GROUPS = {"offsets.retention.check.interval.ms": "86400000"}
"""By default, each broker deletes its empty groups every ten minutes, which can be in the middle of a scenario."""
OUR_SETTINGS = {"offsets.topic.num.partitions": 3, "check_interval_ms": 100, "min_timeout_ms": 1, **NO_RETENTION}
OUR_SETTINGS |= KEEP_EMPTY_GROUPS
THEIR_SETTINGS = {
    **KEEP_EMPTY_GROUPS,
    "offsets.topic.num.partitions": "3",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "100",
    "group.consumer.assignment.interval.ms": "0",
    "group.consumer.assignor.offload.enable": "false",
    "group.share.assignment.interval.ms": "0",
    "group.share.assignor.offload.enable": "false",
    "share.coordinator.state.topic.num.partitions": "1",
}
"""Both brokers map groups to the same partitions, abort timed-out transactions quickly, and compute an assignment
within the heartbeat that needs it."""


@contextmanager
def two_brokers(directory):
    """Yield a comparison of two fresh brokers, which therefore have the same contents."""
    with skip_without_peer():
        kafka_jars()
    with (
        ApacheKafka(properties=THEIR_SETTINGS) as apache_kafka,
        Exactlog(config={"data.dir": str(directory), **OUR_SETTINGS, **CHECKS_REPLICAS}) as exactlog,
    ):

        def kill_and_restart():
            exactlog.kill()
            exactlog.restart()

        yield Comparison(
            ours=Broker("exactlog", exactlog.port, hold_markers=stop_markers, kill_and_restart=kill_and_restart),
            theirs=Broker(
                "Apache Kafka",
                apache_kafka.port,
                hold_markers=overtake_markers,
                kill_and_restart=apache_kafka.kill_and_restart,
            ),
            run=uuid.uuid4().hex[:6],
        )
