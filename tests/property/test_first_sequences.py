"""`FirstSequences` tracks the lowest sequence of a new producer, like Apache Kafka's `VerificationStateEntry`."""

from hypothesis import given
from hypothesis import strategies as st

from exactlog.broker.state import first_sequences
from exactlog.broker.state.first_sequences import FirstSequences

KEYS = st.sampled_from(["a", "b", "c"])
EPOCHS = st.integers(0, 2)
SEQUENCES = st.integers(-1, 6)
NOTES = st.tuples(st.just("note"), KEYS, EPOCHS, SEQUENCES)
STEPS = st.lists(NOTES | st.tuples(st.just("end"), KEYS, EPOCHS, SEQUENCES), max_size=30)


class Entry:
    """A model of Apache Kafka's `VerificationStateEntry`."""

    def __init__(self, sequence, epoch):
        self.lowest, self.epoch = sequence, epoch

    def update(self, sequence, epoch):
        if epoch == self.epoch and sequence < self.lowest:
            self.lowest = sequence
        if epoch > self.epoch:
            self.epoch, self.lowest = epoch, sequence


@given(STEPS)
def test_lowest_sequence_matches_the_apache_kafka_model(steps):
    kept, model = FirstSequences(), {}
    for step, key, epoch, sequence in steps:
        if step == "end":
            kept.end(key)
            model.pop(key, None)
        else:
            kept.note(key, producer_epoch=epoch, first_sequence=sequence)
            if sequence >= 0:
                model.setdefault(key, Entry(sequence, epoch)).update(sequence, epoch)
        assert {name: kept.lowest(name) for name in "abc"} == {
            name: model[name].lowest if name in model else None for name in "abc"
        }


@given(st.integers(1, 5), st.integers(0, 12))
def test_only_the_newest_producers_up_to_the_limit_are_kept(most, count):
    before = first_sequences.FIRST_SEQUENCES_MAX
    first_sequences.FIRST_SEQUENCES_MAX = most
    try:
        kept = FirstSequences()
        for number in range(count):
            kept.note(number, producer_epoch=0, first_sequence=number)
    finally:
        first_sequences.FIRST_SEQUENCES_MAX = before

    found = [number for number in range(count) if kept.lowest(number) is not None]
    assert found == list(range(max(0, count - most), count))
