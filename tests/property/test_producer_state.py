"""A partition's producer state, compared with a simple model that keeps and searches every batch."""

from itertools import pairwise

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from exactlog.core.log.producer_state import Decision, Duplicate, Fresh, ProducerStates, Rejected
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.record.batch_format import TRANSACTIONAL_BIT, BatchHeader
from exactlog.core.record.control_record_format import TransactionMarker

SEQUENCES = 2**31


class Model:
    """All batches of all producers, in log order."""

    def __init__(self):
        self.log = []

    def decide(self, header, *, log_is_empty_forever):
        mine = [kept for kept in self.log if kept.producer_id == header.producer_id]
        if not mine:
            starts_well = header.base_sequence == 0 or not log_is_empty_forever
            return "fresh" if starts_well else ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER
        epoch = mine[-1].producer_epoch
        of_this_epoch = []
        for kept in reversed(mine):
            if kept.producer_epoch != epoch:
                break
            of_this_epoch.append(kept)
        if header.producer_epoch == epoch:
            for kept in of_this_epoch[:5]:
                if sequences(kept) == sequences(header):
                    return kept.base_offset
        if header.producer_epoch < epoch:
            return ErrorCode.INVALID_PRODUCER_EPOCH
        due = 0 if header.producer_epoch > epoch else (sequences(mine[-1])[-1] + 1) % SEQUENCES
        return "fresh" if header.base_sequence == due else ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


def sequences(header):
    return [(header.base_sequence + index) % SEQUENCES for index in range(header.record_count)]


def outcome(decision: Decision):
    match decision:
        case Fresh():
            return "fresh"
        case Duplicate(batch=batch):
            return batch.offset_start
        case Rejected(error_code=error_code):
            return error_code


def batch(*, producer_id, epoch, sequence, count, attributes=0):
    return BatchHeader(0, 61, -1, 2, 0, attributes, count - 1, 1000, 1000, producer_id, epoch, sequence, count)


@st.composite
def batches(draw):
    """Generate batches from a few producers: mostly in sequence, often retries, and sometimes arbitrary."""
    sent, due, epochs = [], {}, {}
    for _ in range(draw(st.integers(1, 30))):
        producer_id = draw(st.integers(1, 3))
        mine = [header for header in sent if header.producer_id == producer_id]
        match draw(st.sampled_from(["next", "next", "next", "resend", "bump", "anything"])):
            case "resend" if mine:
                sent.append(draw(st.sampled_from(mine[-8:])))
                continue
            case "bump":
                epochs[producer_id] = epochs.get(producer_id, 0) + draw(st.integers(-1, 1))
                sequence = draw(st.sampled_from([0, 0, 0, 1]))
            case "anything":
                sequence = draw(st.sampled_from([0, 1, 2, SEQUENCES - 1, SEQUENCES - 2]))
            case _:
                sequence = due.get(producer_id, draw(st.sampled_from([0, 0, SEQUENCES - 3])))
        count = draw(st.integers(1, 5))
        due[producer_id] = (sequence + count) % SEQUENCES
        epoch = max(epochs.get(producer_id, 0), 0)
        sent.append(batch(producer_id=producer_id, epoch=epoch, sequence=sequence, count=count))
    return sent


def appended(sent, states, model):
    """Run all batches through both, check that they agree, and return the log that results."""
    log = []
    for header in sent:
        next_offset = log[-1].next_offset if log else 0
        decision = states.decide(header, log_is_empty_forever=not log)
        assert outcome(decision) == model.decide(header, log_is_empty_forever=not log)
        if decision == Fresh():
            log.append(replace(header, base_offset=next_offset, leader_epoch=0))
            states.replay(log[-1])
            model.log.append(log[-1])
    return log


@given(batches())
def test_decisions_match_the_model(sent):
    appended(sent, ProducerStates(), Model())


@given(batches())
def test_every_record_is_in_the_log_once_and_in_order(sent):
    log = appended(sent, ProducerStates(), Model())

    for producer_id in {header.producer_id for header in log}:
        mine = [header for header in log if header.producer_id == producer_id]
        for before, after in pairwise(mine):
            if after.producer_epoch == before.producer_epoch:
                assert after.base_sequence == (sequences(before)[-1] + 1) % SEQUENCES
            else:
                assert (after.producer_epoch > before.producer_epoch, after.base_sequence) == (True, 0)


@given(batches(), st.data())
def test_snapshot_at_any_point_plus_the_remaining_log_gives_the_same_state(sent, data):
    states = ProducerStates()
    log = appended(sent, states, Model())
    split = data.draw(st.integers(0, len(log)))
    first = ProducerStates()
    for header in log[:split]:
        first.replay(header)

    second = ProducerStates(first.snapshot())
    for header in log[split:]:
        second.replay(header)

    assert second.snapshot() == states.snapshot()


@given(batches())
def test_retries_of_recent_batches_are_duplicates_and_change_nothing(sent):
    states, model = ProducerStates(), Model()
    log = appended(sent, states, model)
    before = states.snapshot()

    for entry in before:
        mine = [header for header in log if header.producer_id == entry.producer_id]
        for header in mine[-len(entry.batches) :]:
            decision = states.decide(replace(header, base_offset=0, leader_epoch=-1), log_is_empty_forever=False)
            assert outcome(decision) == header.base_offset

    assert states.snapshot() == before


IN_ANY_ORDER = st.builds(
    batch,
    producer_id=st.sampled_from([1, 1, 1, 2]),
    epoch=st.sampled_from([0, 1, 1, 2]),
    sequence=st.sampled_from([0, 0, 1, 2]),
    count=st.just(1),
    attributes=st.sampled_from([0, TRANSACTIONAL_BIT, TRANSACTIONAL_BIT]),
)


@settings(max_examples=4 * settings.default.max_examples)
@given(st.lists(st.tuples(IN_ANY_ORDER, st.sampled_from(["batch", "batch", "marker"]), st.booleans()), max_size=30))
def test_fast_path_for_in_order_batches_agrees_with_the_full_rules(steps):
    states = ProducerStates()
    for offset, (header, kind, is_verified) in enumerate(steps):
        placed = replace(header, base_offset=2 * offset)
        if kind == "marker":
            states.replay_marker(placed, TransactionMarker(is_commit=True, coordinator_epoch=0))
            continue
        decision = states.decide(header, log_is_empty_forever=False, is_verified=is_verified)
        assert decision == states._decide_by_rule(
            header, states.get(header.producer_id), is_client=True, is_verified=is_verified, first_sequence_max=None
        )
        if decision == Fresh():
            states.replay(placed)
            assert states.first_undecided_offset == ProducerStates(states.entries()).first_undecided_offset
