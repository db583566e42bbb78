"""Idempotent producers (KIP-98, KIP-360): each batch is stored once despite lost responses, retries and overlaps."""

import itertools

import pytest

from exactlog.core.model.error_code import ErrorCode
from tests.support.raw_client import BY_NAME, base_offsets, batch_of, offsets_and_values, produce_request, sequenced

SEQUENCE_MAX = 2**31 - 1

_producer_ids = itertools.count(1_000_000)


@pytest.fixture
def producer_id():
    """A producer id that no other test uses."""
    return next(_producer_ids)


def outcome(response):
    return ErrorCode(response.error_code), response.base_offset


OUT_OF_ORDER = (ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)
FENCED = (ErrorCode.INVALID_PRODUCER_EPOCH, -1)


def appended(base_offset):
    return ErrorCode.NONE, base_offset


def receive_outcomes(client, count):
    return [outcome(client.receive().responses[0].partition_responses[0]) for _ in range(count)]


# --- five in flight -----------------------------------------------------------------------------------------------


def five_batches(topic, producer_id):
    """Build requests for batches of 1, 2, 3, 4 and 5 records."""
    starts = [0, 1, 3, 6, 10]
    return [
        (produce_request(topic, sequenced(producer_id, start, *[b"v%d" % start] * (size + 1))), BY_NAME)
        for size, start in enumerate(starts)
    ]


FIVE_OFFSETS = [0, 1, 3, 6, 10]


def test_five_batches_retried_after_lost_responses_are_stored_once(connect, raw, topic, producer_id):
    """librdkafka #4953: a batch that may have been stored must never be reported as not stored."""
    batches = five_batches(topic, producer_id)
    lost = connect()
    lost.send_all(*batches)
    assert lost.waits_for_response()
    lost.close()

    again = connect()
    again.send_all(*batches)

    assert receive_outcomes(again, 5) == [appended(offset) for offset in FIVE_OFFSETS]
    assert base_offsets(raw.fetch(topic, 0).records) == FIVE_OFFSETS


def test_five_batches_retried_before_their_responses_are_stored_once(raw, topic, producer_id):
    """librdkafka #3575: a spurious OUT_OF_ORDER_SEQUENCE_NUMBER lost half a transaction."""
    batches = five_batches(topic, producer_id)

    raw.send_all(*batches, *batches)

    assert receive_outcomes(raw, 10) == [appended(offset) for offset in FIVE_OFFSETS * 2]
    assert base_offsets(raw.fetch(topic, 0).records) == FIVE_OFFSETS


@pytest.mark.parametrize("resent", range(5))
def test_retry_of_any_of_the_last_five_batches_gets_its_original_offset(raw, topic, producer_id, resent):
    """franz-go dced7214: a duplicate was acknowledged with a new base offset."""
    batches = five_batches(topic, producer_id)
    raw.send_all(*batches, batches[resent])

    assert receive_outcomes(raw, 6)[-1] == appended(FIVE_OFFSETS[resent])
    assert raw.fetch(topic, 0).high_watermark == 15


def test_retry_older_than_the_last_five_batches_is_out_of_order(raw, topic, producer_id):
    for sequence in range(6):
        raw.produce(topic, sequenced(producer_id, sequence, b"v"))

    assert outcome(raw.produce(topic, sequenced(producer_id, 0, b"v"))) == OUT_OF_ORDER
    assert raw.fetch(topic, 0).high_watermark == 6


def test_retry_gets_the_original_append_time(raw, producer_id):
    topic = raw.create_topic(message_timestamp_type="LogAppendTime")
    first = raw.produce(topic, sequenced(producer_id, 0, b"v"))

    again = raw.produce(topic, sequenced(producer_id, 0, b"v"))

    assert (again.base_offset, again.log_append_time_ms) == (first.base_offset, first.log_append_time_ms)


def test_batch_after_a_gap_is_rejected_until_the_gap_is_filled(raw, topic, producer_id):
    zero, one, two = (
        (produce_request(topic, sequenced(producer_id, sequence, b"%d" % sequence)), BY_NAME) for sequence in range(3)
    )

    raw.send_all(zero, two, one, two)

    assert receive_outcomes(raw, 4) == [appended(0), OUT_OF_ORDER, appended(1), appended(2)]
    assert offsets_and_values(raw.fetch(topic, 0).records) == [(0, b"0"), (1, b"1"), (2, b"2")]


# --- batch boundaries -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("sequence", "count"),
    [(0, 5), (0, 9), (5, 5), (9, 1), (0, 11), (5, 10)],
    ids=["head", "all but one", "tail", "last", "one more", "half new"],
)
def test_batch_that_overlaps_a_stored_one_is_out_of_order(raw, topic, producer_id, sequence, count):
    """librdkafka #4736, #4750: a retried batch is not always built with the same boundaries."""
    raw.produce(topic, sequenced(producer_id, 0, *[b"v"] * 10))

    assert outcome(raw.produce(topic, sequenced(producer_id, sequence, *[b"v"] * count))) == OUT_OF_ORDER
    assert raw.fetch(topic, 0).high_watermark == 10


# --- the first sequence -------------------------------------------------------------------------------------------


def test_log_that_never_had_records_accepts_a_new_producer_only_at_sequence_0(raw, topic, producer_id):
    """franz-go PRs #1398 to #1417 discuss which first sequence an unknown producer may use."""
    assert outcome(raw.produce(topic, sequenced(producer_id, 17, b"late"))) == OUT_OF_ORDER

    responses = [raw.produce(topic, sequenced(producer_id, sequence, *[b"v"] * 17)) for sequence in (0, 17)]

    assert [outcome(response) for response in responses] == [appended(0), appended(17)]


@pytest.mark.parametrize("sequence", [0, 7, SEQUENCE_MAX])
def test_log_with_records_accepts_an_unknown_producer_at_any_sequence(raw, topic, producer_id, sequence):
    """franz-go PRs #1398 to #1417 discuss which first sequence an unknown producer may use."""
    raw.produce(topic, batch_of(b"somebody else's"))

    assert outcome(raw.produce(topic, sequenced(producer_id, sequence, b"v"))) == appended(1)


@pytest.mark.parametrize(("first", "count"), [(SEQUENCE_MAX - 7, 20), (SEQUENCE_MAX - 1, 2), (SEQUENCE_MAX, 1)])
def test_sequence_wraps_to_0_after_the_maximum(raw, topic, producer_id, first, count):
    """kfake: sequences wrap at 2^31, not at 2^31 - 1."""
    following = count - (SEQUENCE_MAX - first) - 1
    raw.produce(topic, batch_of(b"somebody else's"))
    wrapping = sequenced(producer_id, first, *[b"v"] * count)

    assert outcome(raw.produce(topic, wrapping)) == appended(1)
    assert outcome(raw.produce(topic, sequenced(producer_id, following + 1, b"gap"))) == OUT_OF_ORDER
    assert outcome(raw.produce(topic, sequenced(producer_id, following, b"next"))) == appended(1 + count)
    assert outcome(raw.produce(topic, wrapping)) == appended(1)


# --- epochs -------------------------------------------------------------------------------------------------------


def test_higher_epoch_starts_at_sequence_0_and_fences_the_lower_one(raw, topic, producer_id):
    raw.produce(topic, sequenced(producer_id, 0, b"a", b"b", epoch=3))

    assert outcome(raw.produce(topic, sequenced(producer_id, 2, b"c", epoch=4))) == OUT_OF_ORDER
    assert outcome(raw.produce(topic, sequenced(producer_id, 0, b"c", epoch=4))) == appended(2)
    assert outcome(raw.produce(topic, sequenced(producer_id, 2, b"zombie", epoch=3))) == FENCED
    assert outcome(raw.produce(topic, sequenced(producer_id, 0, b"a", b"b", epoch=3))) == FENCED
    assert outcome(raw.produce(topic, sequenced(producer_id, 1, b"d", epoch=4))) == appended(3)


# --- scope of the producer state ------------------------------------------------------------------------------------


def test_sequences_are_independent_per_producer_and_partition(raw, producer_id):
    topic = raw.create_topic(partitions=2)
    other_producer = next(_producer_ids)

    responses = [
        raw.produce(topic, sequenced(who, sequence, b"v"), partition=partition)
        for sequence in (0, 1)
        for who in (producer_id, other_producer)
        for partition in (0, 1)
    ]

    assert [outcome(response) for response in responses] == [appended(offset) for offset in (0, 0, 1, 1, 2, 2, 3, 3)]


def test_non_idempotent_batches_do_not_affect_sequences(raw, topic, producer_id):
    raw.produce(topic, sequenced(producer_id, 0, b"a"))
    raw.produce(topic, batch_of(b"x"))
    raw.produce(topic, batch_of(b"x"))

    assert outcome(raw.produce(topic, sequenced(producer_id, 1, b"b"))) == appended(3)


def test_rejected_batch_does_not_advance_the_sequence(raw, producer_id):
    topic = raw.create_topic(max_message_bytes=1_000)
    raw.produce(topic, sequenced(producer_id, 0, b"a"))

    assert raw.produce(topic, sequenced(producer_id, 1, b"x" * 2_000)).error_code == ErrorCode.MESSAGE_TOO_LARGE
    assert outcome(raw.produce(topic, sequenced(producer_id, 1, b"b"))) == appended(1)
