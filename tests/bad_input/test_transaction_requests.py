"""Transaction requests with a wrong transactional id, producer id or epoch, over a real connection.

In every state, API and version, each request gets Kafka's error code and appends nothing. The expected codes come from
KIP-98, KIP-360, KIP-588 and KIP-890, not from the implementation.
"""

import contextlib
import itertools
from typing import NamedTuple

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.topic_name import CONSUMER_OFFSETS, TRANSACTION_STATE
from exactlog.core.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from exactlog.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from exactlog.core.protocol.messages.end_txn import EndTxnRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from exactlog.testing import Broker
from tests.support.raw_client import RawClient, Topic, sequenced
from tests.support.raw_transactions import ABORT, COMMIT, TransactionalProducer, describe
from tests.support.transaction_steps import FLOWS, ends, no_markers, open_producer, settle, state_of

pytestmark = pytest.mark.both_engines

NONE = ErrorCode.NONE
INVALID_REQUEST = ErrorCode.INVALID_REQUEST  # 42
INVALID_EPOCH = ErrorCode.INVALID_PRODUCER_EPOCH  # 47
INVALID_STATE = ErrorCode.INVALID_TXN_STATE  # 48
MAPPING = ErrorCode.INVALID_PRODUCER_ID_MAPPING  # 49
CONCURRENT = ErrorCode.CONCURRENT_TRANSACTIONS  # 51
NOT_ALLOWED = ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED  # 53
INVALID_RECORD = ErrorCode.INVALID_RECORD  # 87
FENCED = ErrorCode.PRODUCER_FENCED  # 90
ABORTABLE = ErrorCode.TRANSACTION_ABORTABLE  # 120
TRY_AGAIN = ErrorCode.NOT_ENOUGH_REPLICAS  # 19

STATES = ("Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort")
IDS = {"own": "own", "other": "other", "nobody's": "nobody", "empty": "", "null": None}
PRODUCER_IDS = ("own", "other", "unknown", "none", "negative", "greatest")
EPOCHS = ("current", "before", "long ago", "next", "none", "negative", "for markers")
TAKEN_OVER = 12
"""The epoch of the transactional id, which is the number of times it was reinitialised."""
OTHER_EPOCH = 2
GROUP = "group"
AT_ONCE = 200
NEVER = 1_000
"""The `fenced_since` version of Produce and TxnOffsetCommit, which never return PRODUCER_FENCED."""


class Wrong(NamedTuple):
    """The identity that a request claims, as keys of `IDS`, `PRODUCER_IDS` and `EPOCHS`."""

    transactional_id: str
    producer_id: str
    epoch: str


EVERYBODY_WRONG = [
    claim
    for claim in itertools.starmap(Wrong, itertools.product(IDS, PRODUCER_IDS, EPOCHS))
    if claim != ("own", "own", "current")
]


class Scene:
    """A broker with one transactional id in a given state, and a second one that is idle.

    Partition 0 of `topic` has records of the transaction. Partition 1 was added to it, and partition 2 was not.
    """

    def __init__(self, raw, state, flow):
        self.raw = raw
        self.state = state
        self.flow = flow
        self.topic = raw.create_topic("topic", partitions=3)
        self.other = self._initialise("other", OTHER_EPOCH)
        self.other.add_offsets(GROUP)  # creates the offsets topic
        assert TransactionalProducer(raw, "other").init() is CONCURRENT
        self.other = open_producer(raw, "other")
        self.own = self._initialise("own", TAKEN_OVER)

    def begin(self):
        """Move the transactional id to the scene's state."""
        if self.state != "Empty":
            self.own.add((self.topic, 0), (self.topic, 1))
            assert self.flow.write(self.own, (self.topic, 0, b"value")) == [NONE]
        if self.state.startswith(("Prepare", "Complete")):
            assert self.flow.end(self.own, self.outcome) is NONE
        if self.state.startswith("Complete"):
            settle(self.raw, "own")
        assert state_of(self.raw, "own") == self.state

    def _initialise(self, transactional_id, epoch):
        producer = TransactionalProducer(self.raw, transactional_id)
        for _ in range(epoch + 1):
            assert producer.init() is NONE
        return producer

    @property
    def outcome(self):
        return COMMIT if "Commit" in self.state else ABORT

    @property
    def is_prepared(self):
        return self.state.startswith("Prepare")

    @property
    def has_retry(self):
        """Whether the previous epoch belongs to the transaction that ended last (KIP-890)."""
        return self.flow.version > 1 and self.state.startswith(("Prepare", "Complete"))

    def identity(self, claim):
        """Return the transactional id, producer id and epoch to send for a claim."""
        own, epoch = self.own.identity
        producer_ids = {
            "own": own, "other": self.other.producer_id, "unknown": 2**40, "none": -1, "negative": -(2**63),
            "greatest": 2**63 - 1,
        }  # fmt: skip
        epochs = {
            "current": epoch, "before": epoch - 1, "long ago": epoch - 2, "next": epoch + 1, "none": -1,
            "negative": -32_768, "for markers": 32_767,
        }  # fmt: skip
        return IDS[claim.transactional_id], producer_ids[claim.producer_id], epochs[claim.epoch]

    def what_there_is(self):
        """Return everything that a request could change: the partitions' end offsets and the transaction states."""
        logs = [(self.topic, index) for index in range(3)]
        logs += [(Topic(name, None), 0) for name in (TRANSACTION_STATE, CONSUMER_OFFSETS)]
        return [ends(self.raw, *log) for log in logs] + [
            describe(self.raw, name) for name in ("own", "other", "nobody")
        ]


@contextlib.contextmanager
def scene(state, flow):
    with Broker(config={"in.memory": True}) as broker, RawClient(broker.port) as raw, contextlib.ExitStack() as stack:
        place = Scene(raw, state, flow)
        if place.is_prepared:
            stack.enter_context(no_markers())
        place.begin()
        yield place


# --- the requests of each API, and Kafka's error codes ------------------------------------------------------------


class Case(NamedTuple):
    """A request, its version and the expected error code."""

    request: object
    version: int
    expected: ErrorCode


def told_by_coordinator(claim):
    """Return the coordinator's error code for a wrong claim, in any request except InitProducerId."""
    if claim.transactional_id == "empty":
        return INVALID_REQUEST
    if claim.producer_id != claim.transactional_id:
        return MAPPING  # also for an unknown transactional id
    return FENCED


def of_init_producer_id(place, claim):
    transactional_id, producer_id, epoch = place.identity(claim)
    is_half = (claim.producer_id == "none") != (claim.epoch == "none")
    if claim.transactional_id == "null":
        if is_half:
            yield from _inits(transactional_id, producer_id, epoch, INVALID_REQUEST)
        return  # the broker assigns a new producer id and ignores the claimed one
    if is_half or claim.transactional_id == "empty":
        yield from _inits(transactional_id, producer_id, epoch, INVALID_REQUEST)
        return
    if claim.producer_id == "none" or claim.transactional_id == "nobody's":
        return  # valid: it takes over the transactional id, or is its first producer
    if claim.producer_id != claim.transactional_id:
        yield from _inits(transactional_id, producer_id, epoch, FENCED)
    elif claim.transactional_id == "own" and place.state == "Ongoing":
        return  # Kafka aborts the open transaction for any epoch of the same producer id
    elif claim.transactional_id == "own" and place.is_prepared:
        yield from _inits(transactional_id, producer_id, epoch, CONCURRENT)
    elif not (claim.transactional_id == "own" and claim.epoch == "before" and place.has_retry):
        yield from _inits(transactional_id, producer_id, epoch, FENCED)


def _inits(transactional_id, producer_id, epoch, expected):
    for version in range(3, 6):  # earlier versions carry no producer id
        request = InitProducerIdRequest(
            transactional_id=transactional_id,
            transaction_timeout_ms=60_000,
            producer_id=producer_id,
            producer_epoch=epoch,
        )
        yield Case(request, version, in_old_words(expected, version, fenced_since=4))


def in_old_words(code, version, *, fenced_since):
    return INVALID_EPOCH if code is FENCED and version < fenced_since else code


def of_add_partitions_to_txn(place, claim):
    transactional_id, producer_id, epoch = place.identity(claim)
    expected = told_by_coordinator(claim)
    topics = (AddPartitionsToTxnTopic(name=place.topic.name, partitions=(1, 2)),)
    for version in range(4):
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=transactional_id,
            v3_and_below_producer_id=producer_id,
            v3_and_below_producer_epoch=epoch,
            v3_and_below_topics=topics,
        )
        yield Case(request, version, in_old_words(expected, version, fenced_since=2))
    for version, verify_only in itertools.product((4, 5), (False, True)):
        transaction = AddPartitionsToTxnTransaction(
            transactional_id=transactional_id,
            producer_id=producer_id,
            producer_epoch=epoch,
            verify_only=verify_only,
            topics=topics,
        )
        yield Case(AddPartitionsToTxnRequest(transactions=(transaction,)), version, expected)


def of_add_offsets_to_txn(place, claim):
    transactional_id, producer_id, epoch = place.identity(claim)
    request = AddOffsetsToTxnRequest(
        transactional_id=transactional_id, producer_id=producer_id, producer_epoch=epoch, group_id=GROUP
    )
    for version in range(5):
        yield Case(request, version, in_old_words(told_by_coordinator(claim), version, fenced_since=2))


def of_end_txn(place, claim):
    transactional_id, producer_id, epoch = place.identity(claim)
    for version, outcome in itertools.product(range(6), (COMMIT, ABORT)):
        expected = in_old_words(told_by_coordinator(claim), version, fenced_since=2)
        if version == 5 and claim == ("own", "own", "before") and place.has_retry:
            expected = of_retry(place, outcome)
        request = EndTxnRequest(
            transactional_id=transactional_id, producer_id=producer_id, producer_epoch=epoch, committed=outcome
        )
        yield Case(request, version, expected)


def of_retry(place, outcome):
    """Return the error code for a retried EndTxn, with the same or the opposite outcome."""
    if outcome is place.outcome:
        return CONCURRENT if place.is_prepared else NONE
    return FENCED if outcome is COMMIT else INVALID_STATE  # KAFKA-20785


def of_txn_offset_commit(place, claim):
    transactional_id, producer_id, epoch = place.identity(claim)
    part = TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=5)
    for version in range(7):
        named = {"topic_id": place.topic.topic_id} if version >= 6 else {"name": place.topic.name}
        request = TxnOffsetCommitRequest(
            transactional_id=transactional_id,
            group_id=GROUP,
            producer_id=producer_id,
            producer_epoch=epoch,
            topics=(TxnOffsetCommitRequestTopic(**named, partitions=(part,)),),
        )
        yield Case(request, version, in_old_words(told_by_coordinator(claim), version, fenced_since=NEVER))


def of_produce(place, claim):
    transactional_id, producer_id, epoch = place.identity(claim)
    if claim.transactional_id == "null":
        expected = NOT_ALLOWED
    elif producer_id < 0 or epoch < 0:
        expected = INVALID_RECORD
    else:
        expected = in_old_words(told_by_coordinator(claim), 0, fenced_since=NEVER)
    records = sequenced(producer_id, 0, b"wrong", epoch=epoch, is_transactional=True)
    data = tuple(PartitionProduceData(index=index, records=records) for index in (1, 2))
    topic = TopicProduceData(name=place.topic.name, topic_id=place.topic.topic_id, partition_data=data)
    for version in range(3, 14):
        yield Case(ProduceRequest(transactional_id=transactional_id, acks=-1, topic_data=(topic,)), version, expected)


APIS = {
    "InitProducerId": of_init_producer_id,
    "AddPartitionsToTxn": of_add_partitions_to_txn,
    "AddOffsetsToTxn": of_add_offsets_to_txn,
    "EndTxn": of_end_txn,
    "TxnOffsetCommit": of_txn_offset_commit,
    "Produce": of_produce,
}
NULLABLE = {"InitProducerId", "Produce"}


def codes_of(response):
    """Return every error code in a response."""
    match type(response).__name__:
        case "ProduceResponse":
            return {part.error_code for topic in response.responses for part in topic.partition_responses}
        case "TxnOffsetCommitResponse":
            return {part.error_code for topic in response.topics for part in topic.partitions}
        case "AddPartitionsToTxnResponse":
            results = [
                response.results_by_topic_v3_and_below,
                *[of.topic_results for of in response.results_by_transaction],
            ]
            parts = [part for topics in results for topic in topics for part in topic.results_by_partition]
            return {part.partition_error_code for part in parts}
        case _:
            return {response.error_code}


def cases_of(place):
    for name, make in APIS.items():
        for claim in EVERYBODY_WRONG:
            if claim.transactional_id != "null" or name in NULLABLE:
                for case in make(place, claim):
                    yield f"{name} {case.version} of {claim}", case


def ask_all(raw, cases):
    """Send the requests in chunks over one connection, and yield each case with its response's error codes."""
    for start in range(0, len(cases), AT_ONCE):
        piece = cases[start : start + AT_ONCE]
        raw.send_all(*[(case.request, case.version) for _, case in piece])
        for told, case in piece:
            yield told, case, codes_of(raw.receive())


@pytest.mark.slow
@pytest.mark.parametrize("flow", FLOWS, ids=repr)
@pytest.mark.parametrize("state", STATES)
def test_wrong_identity_gets_kafkas_error_code_and_changes_nothing(state, flow):
    with scene(state, flow) as place:
        before = place.what_there_is()
        cases = list(cases_of(place))
        wrongly = [
            f"{told}: {sorted(found)}, not {case.expected!r}"
            for told, case, found in ask_all(place.raw, cases)
            if found != {case.expected}
        ]

        assert wrongly == []
        assert place.what_there_is() == before
        assert len(cases) > 5_000


# --- the right producer in the wrong state ------------------------------------------------------------------------

RIGHT = Wrong("own", "own", "current")


def untimely(place):
    """Yield a label and a case for each request that the right producer may not send in the scene's state."""
    ends_refused, writes_refused = UNTIMELY[place.state, place.flow.version]
    for told, case in _named(of_end_txn, place):
        rejected = ends_refused.get((case.version == 5, case.request.committed))
        if rejected is not None:
            yield told, case._replace(expected=rejected)
    for make, abortable_since in (of_produce, 11), (of_txn_offset_commit, 4):
        for told, case in _named(make, place):
            if writes_refused is CONCURRENT:
                is_told_so = make is of_txn_offset_commit or case.version >= 12
                yield told, case._replace(expected=CONCURRENT if is_told_so else TRY_AGAIN)
            elif case.version < (12 if make is of_produce else 5):  # later versions add the partition implicitly
                expected = ABORTABLE if case.version >= abortable_since else INVALID_STATE
                yield told, case._replace(expected=expected)
    for make in of_add_partitions_to_txn, of_add_offsets_to_txn:
        for told, case in _named(make, place):
            if writes_refused is CONCURRENT:
                yield told, case._replace(expected=CONCURRENT)


def _named(make, place):
    for case in make(place, RIGHT):
        yield f"{make.__name__} {case.version}", case


# EndTxn error codes by (version >= 5, is commit). UNTIMELY pairs each table with the error code for writes.
_NOTHING_IS_OPEN = {(False, COMMIT): INVALID_STATE, (False, ABORT): INVALID_STATE, (True, COMMIT): INVALID_STATE}
_HAS_COMMITTED = {(False, ABORT): INVALID_STATE, (False, COMMIT): NONE, (True, COMMIT): INVALID_STATE}
_HAS_ABORTED = {(False, COMMIT): INVALID_STATE, (False, ABORT): NONE, (True, COMMIT): INVALID_STATE}
_COMMITS = {
    (False, COMMIT): CONCURRENT,
    (False, ABORT): INVALID_STATE,
    (True, COMMIT): CONCURRENT,
    (True, ABORT): CONCURRENT,
}
_ABORTS = {
    (False, ABORT): CONCURRENT,
    (False, COMMIT): INVALID_STATE,
    (True, COMMIT): CONCURRENT,
    (True, ABORT): CONCURRENT,
}
UNTIMELY = {
    (state, version): row
    for version in (1, 2)
    for state, row in {
        "Empty": (_NOTHING_IS_OPEN, INVALID_STATE),
        "PrepareCommit": (_COMMITS, CONCURRENT),
        "PrepareAbort": (_ABORTS, CONCURRENT),
        "CompleteCommit": (_HAS_COMMITTED, INVALID_STATE),
        "CompleteAbort": (_HAS_ABORTED, INVALID_STATE),
    }.items()
}


@pytest.mark.parametrize("flow", FLOWS, ids=repr)
@pytest.mark.parametrize("state", [state for state in STATES if state != "Ongoing"])
def test_request_in_the_wrong_state_gets_kafkas_error_code_and_changes_nothing(state, flow):
    with scene(state, flow) as place:
        before = place.what_there_is()
        cases = list(untimely(place))
        wrongly = [
            f"{told}: {sorted(found)}, not {case.expected!r}"
            for told, case, found in ask_all(place.raw, cases)
            if found != {case.expected}
        ]

        assert wrongly == []
        assert place.what_there_is() == before
        assert len(cases) > 15


@pytest.mark.parametrize("flow", FLOWS, ids=repr)
def test_produce_to_a_partition_that_was_not_added_is_rejected(flow):
    with scene("Ongoing", flow) as place:
        before = place.what_there_is()
        records = sequenced(*place.own.identity[:1], 0, b"wrong", epoch=place.own.epoch, is_transactional=True)
        data = (PartitionProduceData(index=2, records=records),)
        topic = TopicProduceData(name=place.topic.name, topic_id=place.topic.topic_id, partition_data=data)
        request = ProduceRequest(transactional_id="own", acks=-1, topic_data=(topic,))

        found = [codes_of(place.raw.ask(request, version)) for version in range(3, 12)]

        assert found == [{INVALID_STATE}] * 8 + [{ABORTABLE}]
        assert place.what_there_is() == before


@pytest.mark.parametrize("version", [3, 11, 12, 13])
def test_produce_into_an_open_transaction_skips_verification_as_in_kafka(version):
    """A partition that already has records of the transaction does not ask the coordinator.

    The transactional id may therefore be wrong if the producer id and epoch are right. The records still become part of
    the transaction.
    """
    with scene("Ongoing", FLOWS[1]) as place:
        own = place.own.request((place.topic, 0, b"more"))
        request = ProduceRequest(transactional_id="nobody", acks=-1, topic_data=own.topic_data)

        assert codes_of(place.raw.ask(request, version)) == {NONE}
        assert ends(place.raw, place.topic) == (0, 2)
        assert place.flow.end(place.own, ABORT) is NONE
        assert settle(place.raw, "own") == "CompleteAbort"
        assert ends(place.raw, place.topic) == (3, 3)
