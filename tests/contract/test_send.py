"""A projection's `send` and a processor's keep the same order, and treat the same rejections as one input's failure."""

import time

import pytest

from exactlog.eos import Processor
from exactlog.errors import ExactlogError, KafkaError
from exactlog.journal import Journals
from exactlog.testing import Broker
from tests.conformance.eos.processors import add_partition, configure


def run_processor(broker, inputs, handle):
    for each in inputs:
        broker.produce("inputs", each)
    Processor(
        {**broker.client_config(), "log_level": 0, "fetch.wait.max.ms": 50, "topic.metadata.propagation.max.ms": 100},
        group="sender",
        topics="inputs",
        handle=lambda record, transaction: handle(record.value().decode(), transaction.send),
        dead_letter_topic="failed",
        retries=1,
    ).run(follow=False)
    return [record.value.decode() for record in broker.records("failed")]


def run_projection(broker, inputs, handle):
    with Journals.open_sync(broker.bootstrap_servers) as journals:
        for each in inputs:
            journals["inputs", each].append(["event"])
        projection = journals.projection(
            "sender",
            "inputs",
            lambda event, transaction: handle(event.key_id, transaction.send),
            on_error="set_aside",
            attempts=1,
        )
        projection.run(follow=False)
        return [failed.key_id for status in projection.status() for failed in status.set_aside]


@pytest.fixture
def broker(request):
    with Broker(config={"in.memory": True, **getattr(request, "param", {})}) as broker:
        broker.create_topic("inputs")
        broker.create_topic("failed")
        broker.create_topic("outputs", config={"cleanup.policy": "compact", "max.message.bytes": 2_000})
        yield broker


@pytest.fixture(params=[run_processor, run_projection])
def run(request, broker):
    """Return a function that calls `handle(input, send)` for each input, and returns the inputs that have failed."""
    return lambda inputs, handle: request.param(broker, inputs, handle)


def test_partition_gets_its_records_in_the_order_of_the_calls(broker, run):
    targets = [{"key": "a"}, {"partition": 0}, {"partition": 1}, {}, {"key": "d"}]

    def handle(first, send):
        for number, target in enumerate(targets, int(first)):
            send("wide", str(number), **target)

    broker.create_topic("wide", partitions=2)

    assert run(["0", "5", "10"], handle) == []

    stored = [(record.partition, int(record.value)) for record in broker.records("wide")]
    assert stored == sorted(stored)
    assert sorted(number for _, number in stored) == list(range(15))
    assert {(0, 1), (1, 2)} <= set(stored)
    assert len({record.partition for record in broker.records("wide") if record.key}) == 2


def test_rejected_record_fails_only_its_input(broker, run):
    mistakes = {
        "no key": {"key": None},
        "too large": {"value": "x" * 3_000},
        "tomorrow": {"timestamp_ms": int(time.time() * 1000) + 86_400_000},
        "missing partition": {"partition": 7},
        "invalid topic": {"topic": "no spaces"},
        "colliding topic": {"topic": "a_b"},
        "not bytes": {"value": 1},
    }

    def handle(name, send):
        send("outputs", "valid", key=name)
        if name in mistakes:
            send(**{"topic": "outputs", "value": "invalid", "key": name} | mistakes[name])

    broker.create_topic("a.b")

    assert run(["first", *mistakes, "last"], handle) == list(mistakes)
    assert [record.key for record in broker.records("outputs")] == [b"first", b"last"]


@pytest.mark.parametrize("broker", [{"auto.create.topics.enable": False}], indirect=True)
def test_missing_topic_stops_the_run(run):
    with pytest.raises(ExactlogError, match="missing"):
        run(["first"], lambda name, send: send("missing", name, partition=0))


def test_projection_finds_a_partition_that_was_added_during_its_run(broker):
    def handle(name, send):
        if name == "early":
            sends_of_early.append(send)
        elif send not in sends_of_early:  # An earlier transaction has cached the old partition count.
            broker.records("outputs", 1)
            add_partition(broker, "outputs")
        send("outputs", name, key=name, partition=int(name == "late"))

    sends_of_early = []

    assert run_projection(broker, ["early", "late"], handle) == []
    assert [(record.partition, record.key) for record in broker.records("outputs")] == [(0, b"early"), (1, b"late")]


def test_projection_whose_own_position_is_rejected_raises_the_brokers_error(broker):
    def handle(_name, _send):
        configure(broker, "__projection-sender", {"max.message.bytes": "70"})

    with pytest.raises(KafkaError, match="MESSAGE_TOO_LARGE"):
        run_projection(broker, ["first"], handle)
