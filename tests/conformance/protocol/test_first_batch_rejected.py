"""If a producer's first batch in a partition is rejected, its second batch must not overtake the retry."""

import threading
from contextlib import contextmanager

import pytest

from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.storage.partition_store import PartitionStore
from tests.support.faulty_broker import FaultyBroker
from tests.support.raw_client import batch_of, produce_request, sequenced
from tests.support.raw_transactions import TransactionalProducer, produced
from tests.support.waiting import TIMEOUT_S, wait_until


@pytest.fixture(params=["files", "journal"])
def faulty(request):
    with FaultyBroker({"commit.engine": request.param}) as faulty:
        yield faulty


def refusing_disk(faulty):
    return faulty.files.fail("write_at", path_pattern="*topic=used-*.log")


@contextmanager
def slow_opening(faulty):
    may_open, open_partition = threading.Event(), PartitionStore.open

    def open_late(store, place, *more):
        assert place.topic != "used" or may_open.wait(TIMEOUT_S)
        return open_partition(store, place, *more)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PartitionStore, "open", open_late)
        patch.setattr("exactlog.broker.topics.partition_lookup.OPENING_WAIT_S", 0)
        faulty.broker.restart()
        try:
            yield
        finally:
            may_open.set()


@pytest.mark.parametrize("hindrance", [refusing_disk, slow_opening])
@pytest.mark.parametrize(("is_transactional", "version"), [(False, 12), (True, 11), (True, 12)])
def test_second_batch_is_out_of_order_until_the_first_is_retried(faulty, hindrance, is_transactional, version):
    raw = faulty.connect()
    topic = raw.create_topic("used", retention_ms=-1)
    raw.produce(topic, batch_of(b"of another"))
    if is_transactional:
        producer = TransactionalProducer(raw, "mine")
        producer.init()
        producer.add((topic, 0))
        first, second = (producer.request((topic, 0, value)) for value in (b"first", b"second"))
    else:
        first, second = (produce_request(topic, sequenced(7, sequence, b"v")) for sequence in (0, 1))

    with hindrance(faulty):
        raw = faulty.connect()
        (rejection,) = produced(raw.ask(first, version))
    wait_until(lambda: raw.list_offset(topic, -1).offset == 1)

    assert rejection.is_retriable
    responses = [produced(raw.ask(request, version)) for request in (second, first, second)]
    assert responses == [[ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER], [NO_ERROR], [NO_ERROR]]
    assert raw.list_offset(topic, -1).offset == 3


def test_second_batch_is_out_of_order_if_the_first_was_corrupt(faulty):
    raw = faulty.connect()
    topic = raw.create_topic("used")
    raw.produce(topic, batch_of(b"of another"))
    first, second = (sequenced(7, sequence, b"value") for sequence in (0, 1))
    damaged = first.replace(b"value", b"valve")

    responses = [raw.produce(topic, batch).error_code for batch in (damaged, second, first, second)]

    assert responses == [ErrorCode.CORRUPT_MESSAGE, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, NO_ERROR, NO_ERROR]


def test_expired_producer_may_continue_at_any_sequence(faulty):
    raw = faulty.connect()
    topic = raw.create_topic("used", retention_ms=-1)
    raw.produce(topic, sequenced(7, 0, b"v"))

    faulty.broker.clock.advance_ms(2 * 86_400_000)

    wait_until(lambda: faulty.connect().produce(topic, sequenced(7, 9, b"v")).error_code == NO_ERROR)
