"""A processor joins its group again only for an existing topic that no member reads."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer

from exactlog.eos.processing.group.unassigned import UnassignedTopics
from exactlog.eos.runtime.admin import TopicAdmin
from tests.support.waiting import wait_until


@pytest.fixture(autouse=True)
def _member_that_reads_orders(broker, monkeypatch):
    monkeypatch.setattr("exactlog.eos.processing.group.unassigned._CHECK_DELAY_S", 0)
    for topic in ("orders", "returns"):
        broker.create_topic(topic)
    with closing(Consumer(broker.client_config("admin") | {"group.id": "billing"})) as member:
        member.subscribe(["orders"])
        wait_until(lambda: member.poll(0.01) or member.assignment())
        yield


def without_partitions(config, topics):
    unassigned = UnassignedTopics(TopicAdmin(config), "billing", topics)
    unassigned.note_assignment(())
    return unassigned


def test_topic_that_another_member_reads_or_that_is_missing_causes_no_rebalance(broker):
    assert without_partitions(broker.client_config("admin"), ["orders", "missing"]).find() is None


def test_topic_without_a_reader_is_found_once_the_group_and_the_topic_are_visible(broker, rights):
    unassigned = without_partitions(broker.client_config("alice"), ["orders", "returns"])
    assert unassigned.find() is None
    rights.grant(["read group billing"])
    assert unassigned.find() is None

    rights.grant(["read group billing", "read topic returns"])

    assert unassigned.find() == "returns"
