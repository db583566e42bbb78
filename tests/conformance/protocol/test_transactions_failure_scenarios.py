"""Transactions under failures: producer crashes, coordinator restarts, network partitions and competing producers.

On a single node, a coordinator failover is a restart of the broker on its data directory.
"""

import contextlib
import itertools
import json

import pytest

from demo.served_broker import ServedBroker
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.testing import Broker
from exactlog.testing.faults import armed
from tests.support.raw_client import RawClient
from tests.support.raw_groups import fetch_offset
from tests.support.raw_transactions import ABORT, COMMIT, TransactionalProducer, list_transactions, produced
from tests.support.tcp_proxy import TcpProxy
from tests.support.transaction_steps import FLOWS, ends, no_markers, open_producer, settle, state_of, visible
from tests.support.transactional_clients import (
    AiokafkaTransactions,
    ConfluentTransactions,
    KafkaPythonTransactions,
    consume,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.both_engines

NONE = ErrorCode.NONE
TV1, TV2 = FLOWS
FENCED = {ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED}

both = pytest.mark.parametrize("flow", FLOWS, ids=repr)


@pytest.fixture
def own(tmp_path):
    """A dedicated broker on disk, for tests that kill it."""
    with Broker(tmp_path) as running:
        yield running


class Crashes:
    """Kills and restarts the broker, and reconnects the given producers."""

    def __init__(self, broker):
        self._broker = broker
        self._client = None

    def connect(self):
        self.close()
        self._client = RawClient(self._broker.port)
        return self._client

    def crash(self, *producers):
        self.close()
        self._broker.kill()
        self._broker.restart()
        raw = self.connect()
        for producer in producers:
            producer.raw = raw
        return raw

    def close(self):
        if self._client is not None:
            self._client.close()


@pytest.fixture
def crashes(own):
    made = Crashes(own)
    yield made
    made.close()


# --- producer crashes -----------------------------------------------------------------------------------------------


@both
def test_crashed_producer_is_recovered_by_its_transactional_id(raw, topic, connect, flow):
    crashed_raw = connect()
    crashed = open_producer(crashed_raw, topic.name)
    flow.write(crashed, (topic, 0, b"half of it"))
    crashed_raw.close()

    recovered = open_producer(raw, topic.name)
    flow.write(recovered, (topic, 0, b"all of it"))
    flow.finish(recovered)

    assert recovered.producer_id == crashed.producer_id
    assert recovered.epoch > crashed.epoch
    assert visible(raw, topic) == [b"all of it"]


@both
def test_commit_holds_if_the_producer_crashes_before_reading_the_response(raw, topic, connect, flow):
    crashed_raw = connect()
    crashed = open_producer(crashed_raw, topic.name)
    flow.write(crashed, (topic, 0, b"whole"))
    crashed_raw.send(crashed.end_request(COMMIT), flow.end_version)
    assert crashed_raw.waits_for_response()
    crashed_raw.close()

    open_producer(raw, topic.name)

    assert visible(raw, topic) == [b"whole"]


def test_retried_end_txn_gets_the_same_response_and_writes_one_marker(raw, topic):
    producer = open_producer(raw, topic.name)
    before = producer.identity
    producer.produce((topic, 0, b"value"))
    TV2.finish(producer)
    after = producer.identity

    producer.become(*before)

    assert (producer.end(COMMIT), producer.identity) == (NONE, after)
    assert ends(raw, topic) == (2, 2)


# --- coordinator failures -------------------------------------------------------------------------------------------


@both
@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_open_transaction_continues_after_a_failover(crashes, flow, outcome):
    """Writes from before and after the failover share one outcome."""
    raw = crashes.connect()
    topic = raw.create_topic(partitions=2)
    producer = open_producer(raw, "mine")
    flow.write(producer, (topic, 0, b"before"))
    flow.move(producer, "group", topic, 5)

    raw = crashes.crash(producer)
    assert flow.write(producer, (topic, 0, b"behind"), (topic, 1, b"new")) == [NONE] * 2
    assert visible(raw, topic) == []
    flow.finish(producer, outcome)

    is_commit = outcome is COMMIT
    assert [visible(raw, topic, index) for index in range(2)] == (
        [[b"before", b"behind"], [b"new"]] if is_commit else [[], []]
    )
    assert fetch_offset(raw, "group", topic).committed_offset == (5 if is_commit else -1)


@both
@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_prepared_outcome_is_completed_after_a_failover(own, crashes, flow, outcome):
    """The broker is killed between the two phases. A prepared commit never turns into an abort."""
    raw = crashes.connect()
    topic = raw.create_topic(partitions=2)
    producer = open_producer(raw, "mine")
    flow.write(producer, (topic, 0, b"a"), (topic, 1, b"b"))
    with no_markers():
        assert flow.end(producer, outcome) is NONE
        own.kill()
    own.restart()

    raw = crashes.connect()
    assert settle(raw, "mine") == ("CompleteCommit" if outcome is COMMIT else "CompleteAbort")
    assert [visible(raw, topic, index) for index in range(2)] == ([[b"a"], [b"b"]] if outcome is COMMIT else [[], []])


@pytest.mark.parametrize("step", ["txn.marker.after_some", "txn.marker.after_all", "txn.end.before_complete"])
def test_partly_written_markers_are_completed_after_a_failover(own, crashes, step):
    raw = crashes.connect()
    topic = raw.create_topic(partitions=3)
    producer = open_producer(raw, "mine")
    producer.produce(*[(topic, index, b"value") for index in range(3)])
    with armed(step, OSError("the power is gone")) as order:
        assert producer.end(COMMIT) is NONE
        while not order.has_fired:
            state_of(raw, "mine")
        own.kill()
    own.restart()

    raw = crashes.connect()
    assert settle(raw, "mine") == "CompleteCommit"
    assert [visible(raw, topic, index) for index in range(3)] == [[b"value"]] * 3
    assert [stable == end for stable, end in (ends(raw, topic, index) for index in range(3))] == [True] * 3


def test_producer_ids_are_unique_across_kills(own, crashes):
    """This includes ids that were allocated but never used."""
    raw = crashes.connect()
    given = []
    for number in range(4):
        responses = [raw.ask(InitProducerIdRequest(transactional_id=None), 5) for _ in range(20)]
        given += [response.producer_id for response in responses]
        given.append(open_producer(raw, f"mine-{number}").producer_id)
        raw = crashes.crash()

    assert len(set(given)) == len(given) == 84


def test_coordinator_state_survives_a_restart(crashes):
    raw = crashes.connect()
    topic = raw.create_topic()
    for number in range(5):
        for _ in range(number + 1):
            producer = open_producer(raw, f"mine-{number}")
        producer.produce((topic, 0, b"value"))
        if number:
            TV2.finish(producer, number % 2 == 0)
    before = list_transactions(raw).transaction_states

    assert list_transactions(crashes.crash()).transaction_states == before
    assert len(before) == 5


@both
def test_batch_retried_after_a_failover_is_stored_once(crashes, flow):
    raw = crashes.connect()
    topic = raw.create_topic()
    producer = open_producer(raw, "mine")
    producer.add((topic, 0))
    request = producer.request((topic, 0, b"once"))
    assert produced(raw.ask(request, flow.produce_version)) == [NONE]

    raw = crashes.crash(producer)

    assert produced(raw.ask(request, flow.produce_version)) == [NONE]
    flow.finish(producer)
    assert visible(raw, topic) == [b"once"]


# --- network partitions and zombie producers ------------------------------------------------------------------------


@pytest.fixture
def network():
    """A broker behind a proxy that can be cut. The broker advertises the proxy's address."""
    with TcpProxy() as proxy, Broker(config={"in.memory": True, "advertised": proxy.address}) as broker:
        proxy.target_port = broker.port
        yield proxy, broker


def wait_for_timeout(broker, raw, transactional_id):
    """Advance the clock past the transaction timeout and wait for the abort."""
    broker.clock.advance_ms(90_000)
    wait_until(lambda: state_of(raw, transactional_id) == "CompleteAbort")


@both
def test_producer_cut_off_beyond_its_timeout_is_fenced(network, flow):
    """A batch and a commit arrive late. Both are rejected, and no record of the transaction becomes visible."""
    proxy, broker = network
    with RawClient(proxy.port) as cut_off, RawClient(broker.port) as raw:
        topic = raw.create_topic(partitions=2)
        zombie = open_producer(cut_off, "mine")
        zombie.add((topic, 1))
        flow.write(zombie, (topic, 0, b"before the cut"))

        proxy.cut()
        late = (zombie.request((topic, 0, b"cut off")), flow.produce_version)
        cut_off.send_all(late, (zombie.end_request(COMMIT), flow.end_version))
        wait_for_timeout(broker, raw, "mine")
        proxy.heal()

        assert set(produced(cut_off.receive())) == {ErrorCode.INVALID_PRODUCER_EPOCH}
        assert cut_off.receive().error_code == ErrorCode.PRODUCER_FENCED
        assert set(flow.write(zombie, (topic, 1, b"healed"))) <= FENCED
        assert flow.end(zombie, COMMIT) is ErrorCode.PRODUCER_FENCED
        assert [visible(raw, topic, index) for index in range(2)] == [[], []]
        assert ends(raw, topic) == (2, 2)


@both
def test_producer_cut_off_during_a_takeover_is_fenced(network, flow):
    """The successor does not have to wait for the transaction timeout."""
    proxy, broker = network
    with RawClient(proxy.port) as cut_off, RawClient(broker.port) as raw:
        topic = raw.create_topic()
        zombie = open_producer(cut_off, "mine")
        flow.write(zombie, (topic, 0, b"zombie"))

        proxy.cut()
        cut_off.send(zombie.end_request(COMMIT), flow.end_version)
        successor = open_producer(raw, "mine")
        flow.write(successor, (topic, 0, b"successor"))
        proxy.heal()

        assert cut_off.receive().error_code == ErrorCode.PRODUCER_FENCED
        flow.finish(successor)
        assert visible(raw, topic) == [b"successor"]


def test_transaction_survives_a_cut_shorter_than_its_timeout(network):
    proxy, broker = network
    with RawClient(proxy.port) as cut_off, RawClient(broker.port) as raw:
        topic = raw.create_topic()
        producer = open_producer(cut_off, "mine")
        producer.produce((topic, 0, b"before"))

        proxy.cut()
        cut_off.send(producer.request((topic, 0, b"meanwhile")), 12)
        broker.clock.advance_ms(30_000)
        assert not cut_off.has_response()
        proxy.heal()

        assert produced(cut_off.receive()) == [NONE]
        TV2.finish(producer)
        assert visible(raw, topic) == [b"before", b"meanwhile"]


@pytest.mark.slow
@pytest.mark.parametrize("client", [ConfluentTransactions, KafkaPythonTransactions, AiokafkaTransactions])
def test_real_client_cut_off_beyond_its_timeout_is_fenced(network, client):
    proxy, broker = network
    with RawClient(broker.port) as raw:
        topic = raw.create_topic()
        with closing(client(proxy.address, "mine", timeout_ms=60_000)) as zombie:
            zombie.begin()
            zombie.send(topic.name, 0, b"zombie")
            proxy.cut()
            wait_for_timeout(broker, raw, "mine")
            proxy.heal()
            with pytest.raises(Exception, match=r"(?i)fenced|epoch|abort|state"):
                zombie.commit()
        with closing(client(proxy.address, "mine")) as fresh:
            fresh.begin()
            fresh.send(topic.name, 0, b"fresh")
            fresh.commit()

        settle(raw, "mine")
        assert visible(raw, topic) == [b"fresh"]
    assert consume(proxy.address, topic.name) == [[b"fresh"]]


@contextlib.contextmanager
def closing(producer):
    """Close a producer afterwards. Errors are ignored, because some clients raise them in mid-transaction."""
    try:
        yield producer
    finally:
        with contextlib.suppress(Exception):
            producer.close()


# --- concurrent producers -------------------------------------------------------------------------------------------


@both
def test_only_the_last_of_two_instances_commits_in_any_order(raw, topic, flow):
    for number, late in enumerate(itertools.product([False, True], repeat=2)):
        writes_late, ends_late = late
        transactional_id = f"{topic.name}-{number}"
        first = open_producer(raw, transactional_id)
        if not writes_late:
            flow.write(first, (topic, 0, b"first"))
        second = open_producer(raw, transactional_id)
        if writes_late:
            assert set(flow.write(first, (topic, 0, b"first"))) <= FENCED
        flow.write(second, (topic, 0, b"%d" % number))
        if not ends_late:
            assert flow.end(first, COMMIT) is ErrorCode.PRODUCER_FENCED
        flow.finish(second)
        assert flow.end(first, COMMIT) is ErrorCode.PRODUCER_FENCED

    assert visible(raw, topic) == [b"0", b"1", b"2", b"3"]


@both
def test_concurrent_transactions_of_many_ids_share_a_partition(raw, topic, connect, flow):
    producers = [open_producer(connect(), f"{topic.name}-{number}") for number in range(8)]
    for batch in range(3):
        for number, producer in enumerate(producers):
            assert flow.write(producer, (topic, 0, b"%d.%d" % (number, batch))) == [NONE]
    assert visible(raw, topic) == []

    for number, producer in enumerate(producers):
        flow.finish(producer, COMMIT if number % 3 else ABORT)

    kept = [number for number in range(8) if number % 3]
    assert visible(raw, topic) == [b"%d.%d" % (number, batch) for batch in range(3) for number in kept]


# --- a broker process that is killed with SIGKILL -------------------------------------------------------------------


@pytest.mark.sample(1)
@both
def test_committed_transaction_survives_sigkill_and_an_open_one_stays_hidden(tmp_path, flow):
    served = ServedBroker(tmp_path / "data", log=tmp_path / "broker.log")
    with served:
        with RawClient(served.port) as raw:
            topic = raw.create_topic("topic", partitions=2)
            told, open_one = open_producer(raw, "told"), open_producer(raw, "open")
            flow.write(told, (topic, 0, b"told"), (topic, 1, b"told"))
            flow.write(open_one, (topic, 0, b"open"), (topic, 1, b"open"))
            assert flow.end(told, COMMIT) is NONE
        served.kill()
        served.start()
        with RawClient(served.port) as raw:
            assert settle(raw, "told") == "CompleteCommit"
            assert [visible(raw, topic, index) for index in range(2)] == [[b"told"], [b"told"]]
            assert state_of(raw, "open") == "Ongoing"
            successor = TransactionalProducer(raw, "open")
            assert successor.init() is ErrorCode.CONCURRENT_TRANSACTIONS
        served.stop()
    export = json.loads((tmp_path / "data" / "transactions" / "transactions.json").read_bytes())
    assert [found["transactional_id"] for found in export["transactions"]] == ["open", "told"]
