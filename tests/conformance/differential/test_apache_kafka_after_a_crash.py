"""Compares the transaction state of both brokers after a kill.

The test starts its own brokers, because a restart changes all leader epochs.
"""

import pytest

from exactlog.core.codec.wire_types import parse_versions
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from exactlog.core.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from tests.conformance.differential.scenario import Scenario
from tests.conformance.differential.scenarios_of_transactional_groups import LONG_MS, pending
from tests.conformance.differential.scenarios_of_transactions import (
    COMMITTED,
    producers_request,
    read,
    read_offsets,
)
from tests.conformance.differential.transaction import ABORT, ADDED_BEFORE, COMMIT, Transaction
from tests.conformance.differential.two_brokers import two_brokers
from tests.support.raw_client import fetch_request, offsets_and_values

pytestmark = pytest.mark.xdist_group("differential")

LATEST = -1
VERSION = 5
"""The EndTxn version, in which each transaction has its own epoch."""


@pytest.mark.peer
def test_both_brokers_continue_identically_after_a_crash(tmp_path):
    crash = Scenario(ApiKey.END_TXN, "after a crash", parse_versions("5+"), _after_a_crash)

    with two_brokers(tmp_path) as comparison:
        differences = comparison.differences(crash, VERSION)

    # The only difference is the known one for an unstable offset.
    found = [(each.path.rpartition("/")[2], each.theirs, each.ours) for each in differences]
    assert found == [("committed_offset", -1, -1000)]


def _after_a_crash(peer):
    """Check that open transactions continue and that leader epochs have increased."""
    ongoing, old = (
        Transaction(peer, "open", timeout_ms=LONG_MS).init().write(b"a", b"b"),
        Transaction(peer, "old", timeout_ms=LONG_MS).init(),
    )
    old.add(0).write(b"c", version=ADDED_BEFORE)
    ended = Transaction(peer, "ended").init().write(b"d").end(ABORT)
    waiting, group = pending(peer, plain=3)
    again = ongoing.produce_request(b"a", b"b", sequence=0)
    topic, epoch = ongoing.topic, peer.epoch()
    peer.kill_and_restart(topic)
    for transaction in (ongoing, old, ended, waiting):
        peer.until(lambda of=transaction: of.described().error_code == 0)
        peer.ask(transaction.describe_request())
    peer.about("after a crash, producers")
    peer.take_down("DescribeProducers", _without_coordinator_epochs(peer.quietly(producers_request(ongoing), 0)))
    peer.about("after a crash, leader epochs")
    for leader_epoch in (epoch, epoch + 100):
        fetch = fetch_request(topic, 0, leader_epoch=leader_epoch)
        peer.take_down("Fetch", peer.quietly(fetch, 12).responses[0].partitions[0].error_code)
        part = ListOffsetsPartition(partition_index=0, timestamp=LATEST, current_leader_epoch=leader_epoch)
        request = ListOffsetsRequest(replica_id=-1, topics=(ListOffsetsTopic(name=topic.name, partitions=(part,)),))
        peer.take_down("ListOffsets", peer.quietly(request).topics[0].partitions[0].error_code)
        part = OffsetForLeaderPartition(partition=0, current_leader_epoch=leader_epoch, leader_epoch=epoch)
        request = OffsetForLeaderEpochRequest(
            replica_id=-1, topics=(OffsetForLeaderTopic(topic=topic.name, partitions=(part,)),)
        )
        peer.take_down("OffsetForLeaderEpoch", peer.quietly(request).topics[0].partitions[0].error_code)
    peer.about("after a crash, the transactions")
    read(ongoing)
    response = peer.quietly(again, 12).responses[0].partition_responses[0]
    peer.take_down("again", (response.error_code, response.base_offset))
    read_offsets(waiting, group)
    ongoing.write(b"e").end(COMMIT)
    old.end(ABORT, version=4)
    waiting.end(COMMIT)
    ended.write(b"f").end(COMMIT)
    read_offsets(waiting, group)
    response = peer.quietly(fetch_request(topic, 0, isolation_level=COMMITTED), 12).responses[0].partitions[0]
    aborted = sorted(
        (found.first_offset, found.producer_id == old.identity.producer_id) for found in response.aborted_transactions
    )
    peer.take_down("aborted", (aborted, offsets_and_values(response.records)[:3], response.last_stable_offset))


def _without_coordinator_epochs(response):
    """Return the producer state without the coordinator epoch, which may change on each restart."""
    return [
        (producer.producer_epoch, producer.last_sequence, producer.current_txn_start_offset)
        for part in response.topics[0].partitions
        for producer in sorted(part.active_producers, key=lambda producer: producer.producer_id)
    ]
