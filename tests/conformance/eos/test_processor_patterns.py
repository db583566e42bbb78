"""A pattern selects the users' topics, and not those to which commits write."""

import pytest

from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, processor

broker = processors.broker

PROTOCOLS = [{}, {"partition.assignment.strategy": "cooperative-sticky"}, {"group.protocol": "consumer"}]


def topics_read(broker, topics, config=()):
    read = []
    processor(broker, lambda record, _: read.append(record.topic()), config, topics=topics).run(follow=False)
    return read


@pytest.fixture(autouse=True)
def commits_and_marks(broker):
    processor(broker, lambda *_: None, group="earlier").run(follow=False)
    broker.create_topic("exactlog-outbox-shop")
    broker.produce("exactlog-outbox-shop", "mark")


@pytest.mark.parametrize("config", PROTOCOLS)
def test_pattern_leaves_out_internal_topics_and_the_marks_of_an_outbox(broker, config):
    assert topics_read(broker, ["^.*"], config) == ["orders"] * len(ORDERS)


@pytest.mark.parametrize("topic", ["__consumer_offsets", "exactlog-outbox-shop"])
def test_topic_that_a_pattern_leaves_out_is_read_by_its_full_name(broker, topic):
    assert set(topics_read(broker, ["^.*", topic])) == {"orders", topic}
