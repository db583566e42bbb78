"""Writes that are deferred until their transaction coordinator responds: per-connection limits and ordering."""

from threading import Thread
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from exactlog.core.model.error_code import ErrorCode
from exactlog.node import node
from exactlog.testing import Broker
from tests.support.isolated_reader import read_on, values
from tests.support.raw_client import RawClient
from tests.support.raw_transactions import COMMIT, WITHOUT_IMPLICIT_ADD, TransactionalProducer, produced
from tests.support.transaction_steps import ENDED, state_of
from tests.support.waiting import wait_until

pytestmark = pytest.mark.both_engines

NONE = ErrorCode.NONE
BYTES_MAX = 100_000
IN_FLIGHT_MAX = 64
PRODUCED = 'exactlog_requests_total{api="Produce"}'
LARGE, SMALL = 10_000, 1


class Parked:
    """A producer, and a broker whose coordinator holds back all writes until `let_go` is called."""

    def __init__(self, broker):
        self.broker = broker
        self.coordinator = broker._running_node().services.transactions
        self.kept = []
        self.raw = RawClient(broker.port)
        self.topic = self.raw.create_topic("topic")
        self.raw.list_offset(self.topic, -1)  # opens the partition, which would otherwise pause the first write
        self.producer = TransactionalProducer(self.raw, "mine")
        assert self.producer.init() is NONE
        self.hold()

    def hold(self):
        """Put a stand-in between the writes and the coordinator, whose own methods are read-only when compiled."""
        self.coordinator.writes._coordinator = SimpleNamespace(
            add_for_write=lambda *asked: self.kept.append(asked),
            is_ending=self.coordinator.is_ending,
            abort_orphans=self.coordinator.abort_orphans,
        )

    def stop_holding(self):
        self.coordinator.writes._coordinator = self.coordinator

    def send(self, count, *, size, acks):
        """Send `count` writes of `size` bytes from a thread, as fast as the broker reads them."""
        requests = [
            (self.producer.request((self.topic, 0, b"%04d" % number + bytes(size)), acks=acks), 12)
            for number in range(count)
        ]
        self.pauses_before = self.pauses
        sending = Thread(target=lambda: self.raw.send_all(*requests, expects_response=acks != 0))
        sending.start()
        return sending

    @property
    def pauses(self):
        return self.broker.metrics()["kafka_server_socket_server_metrics_reading_paused_total"]

    @property
    def handled(self):
        return self.broker.metrics().get(PRODUCED, 0)

    def settle(self):
        """Wait until the broker stops reading from the connection."""
        wait_until(lambda: self.kept and self.pauses > self.pauses_before)
        with RawClient(self.broker.port) as other:  # other clients are served; this also lets the event loop run
            other.create_topic("other")

    def let_go(self, error=NONE):
        """Admit the held writes, or reject them with `error`. Later writes are handled normally."""

        async def respond():
            kept, self.kept = self.kept, []
            self.stop_holding()
            for writer, partitions, then in kept:
                if error is NONE:
                    self.coordinator.add_for_write(writer, partitions, then)
                else:
                    then(error, lambda callback: callback(ErrorCode.NOT_COORDINATOR))

        self.broker._thread.call(respond)

    def written(self):
        """Commit the transaction and return the record numbers in the topic."""
        assert self.producer.end(COMMIT) is NONE
        wait_until(lambda: state_of(self.raw, "mine") in ENDED)
        return [int(value[:4]) for value in values(read_on(self.raw, self.topic))]


@pytest.fixture
def parked(monkeypatch):
    limits_of = node._network_limits
    monkeypatch.setattr(node, "_network_limits", lambda *args: replace(limits_of(*args), pending_bytes_max=BYTES_MAX))
    with Broker() as broker:
        parked = Parked(broker)
        yield parked
        parked.raw.close()


@pytest.mark.parametrize("acks", [0, -1])
@pytest.mark.parametrize(
    ("size", "handled_max"), [(LARGE, BYTES_MAX // LARGE + 1), (SMALL, IN_FLIGHT_MAX)], ids=["bytes", "frames"]
)
def test_connection_pauses_at_the_limit_and_resumes_once_its_writes_proceed(parked, acks, size, handled_max):
    count = 2 * handled_max + 3
    sending = parked.send(count, size=size, acks=acks)
    parked.settle()

    assert parked.handled <= handled_max
    assert len(parked.kept) == 1, "the other writes queue behind the first"

    parked.let_go()
    sending.join()
    if acks:
        assert [produced(parked.raw.receive()) for _ in range(count)] == [[NONE]] * count
    assert parked.written() == list(range(count))


def test_response_waits_for_earlier_deferred_writes_with_acks_0(parked):
    parked.send(3, size=SMALL, acks=0).join()
    parked.raw.send(parked.producer.request((parked.topic, 0, b"0003")), 12)
    assert not parked.raw.has_response()

    parked.let_go()

    assert produced(parked.raw.receive()) == [NONE]
    assert parked.written() == [0, 1, 2, 3]


@pytest.mark.parametrize("acks", [0, -1])
def test_rejected_writes_no_longer_count_against_the_limit(parked, acks):
    parked.send(1, size=2 * BYTES_MAX, acks=acks).join()
    parked.settle()

    parked.let_go(ErrorCode.CONCURRENT_TRANSACTIONS)

    if acks:
        assert produced(parked.raw.receive()) == [ErrorCode.CONCURRENT_TRANSACTIONS]
        parked.producer.skip_to(parked.topic, 0, sequence=0)
        assert parked.producer.produce((parked.topic, 0, b"0007")) == [NONE]
        assert parked.written() == [7]
    else:
        assert parked.raw.is_closed()


def begin_where_nothing_is_known_of_it(parked):
    """Add the partition to the transaction. It has records of another producer, but no state for this one."""
    parked.stop_holding()
    other = TransactionalProducer(parked.raw, "other")
    assert other.init() is NONE
    assert other.produce((parked.topic, 0, b"other")) == [NONE]
    assert other.end(COMMIT) is NONE
    parked.hold()
    assert parked.producer.add((parked.topic, 0)) == [NONE]


def send_verified(parked, sequence):
    parked.producer.skip_to(parked.topic, 0, sequence=sequence)
    parked.raw.send(parked.producer.request((parked.topic, 0, b"%04d" % sequence)), WITHOUT_IMPLICIT_ADD)


def test_batch_that_overtakes_the_first_during_verification_is_out_of_order(parked):
    begin_where_nothing_is_known_of_it(parked)
    for sequence in (1, 0):
        send_verified(parked, sequence)
    wait_until(lambda: parked.kept)

    parked.let_go()
    assert produced(parked.raw.receive()) == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
    assert produced(parked.raw.receive()) == [NONE]
    send_verified(parked, 1)
    assert produced(parked.raw.receive()) == [NONE]


@pytest.mark.parametrize("error", [ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.NOT_COORDINATOR])
def test_first_batch_with_a_retriable_error_is_not_overtaken(parked, error):
    begin_where_nothing_is_known_of_it(parked)
    send_verified(parked, 0)
    wait_until(lambda: parked.kept)
    parked.let_go(error)
    assert produced(parked.raw.receive()) == [ErrorCode.NOT_ENOUGH_REPLICAS]

    told = []
    for sequence in (1, 0, 1):
        send_verified(parked, sequence)
        told += produced(parked.raw.receive())
    assert told == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, NONE, NONE]


def test_any_sequence_is_accepted_after_the_first_batch_fails_permanently(parked):
    begin_where_nothing_is_known_of_it(parked)
    send_verified(parked, 0)
    wait_until(lambda: parked.kept)
    parked.let_go(ErrorCode.TRANSACTION_ABORTABLE)
    assert produced(parked.raw.receive()) != [NONE]

    send_verified(parked, 5)

    assert produced(parked.raw.receive()) == [NONE]


def test_deferred_write_that_raises_closes_its_connection(parked, monkeypatch):
    def break_down(*args, **fields):
        raise ZeroDivisionError

    parked.send(1, size=SMALL, acks=-1).join()
    wait_until(lambda: parked.kept)
    partition = parked.broker._running_node().services.topics.partition("topic", 0)
    with monkeypatch.context() as broken:
        broken.setattr(partition, "append", break_down)
        parked.let_go()

    assert parked.raw.is_closed()
