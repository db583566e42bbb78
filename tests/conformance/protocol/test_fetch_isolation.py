"""Fetch at both isolation levels (KIP-98): withheld records, the aborted transaction list, and long polling."""

import itertools
import random

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from exactlog.core.record.batch_format import iter_headers
from exactlog.core.record.control_record_format import ControlType, decode_control_type, decode_marker
from exactlog.core.record.record_format import decode_records
from exactlog.testing import Broker
from tests.support.isolated_reader import COMMITTED, UNCOMMITTED, aborted_of, read_on, seen_in, values
from tests.support.raw_client import (
    BY_ID,
    BY_NAME,
    RawClient,
    base_offsets,
    batch_of,
    fetch_request,
    offsets_and_values,
)
from tests.support.transactions import BrokerWriter
from tests.support.watching import RequestCount, requests_handled

LONG_MS = 60_000  # exceeds the client's timeout, so a fetch that is not woken fails the test
MARKER_BYTES = 78


@pytest.fixture
def writer(broker, topic):
    return BrokerWriter(broker, topic.name)


@pytest.fixture
def fetch(raw, topic):
    """Return a function that sends a read_committed fetch without waiting for data."""
    return lambda offset, **fields: raw.fetch(topic, offset, isolation_level=COMMITTED, **fields)


# --- withheld records -----------------------------------------------------------------------------------------------


def test_read_committed_stops_at_the_first_open_transaction(fetch, writer):
    writer.plain(b"a")
    writer.write(1, b"b")
    writer.plain(b"c")
    writer.write(2, b"d")
    writer.commit(2)

    data = fetch(0)

    assert base_offsets(data.records) == [0]
    assert (data.last_stable_offset, data.high_watermark) == (1, 5)
    for offset in (1, 2, 5):
        assert (fetch(offset).error_code, len(fetch(offset).records)) == (0, 0)


def test_read_uncommitted_returns_open_transactions(raw, topic, writer):
    writer.write(1, b"a")
    writer.plain(b"b")

    data = raw.fetch(topic, 0)

    assert base_offsets(data.records) == [0, 1]
    assert (data.last_stable_offset, data.high_watermark) == (0, 2)


def test_ending_a_transaction_reveals_records_up_to_the_next_open_one(fetch, writer):
    writer.write(1, b"a")
    writer.write(2, b"b")
    writer.write(1, b"c")
    writer.commit(1)
    assert base_offsets(fetch(0).records) == [0]

    writer.abort(2)

    assert base_offsets(fetch(0).records) == [0, 1, 2, 3, 4]
    assert values(seen_in(fetch(0), 0)) == [b"a", b"c"]


def test_last_stable_offset_never_decreases(raw, topic, writer, fetch):
    seen = []
    steps = [
        lambda: writer.write(1, b"a"),
        lambda: writer.plain(b"b"),
        lambda: writer.write(2, b"c"),
        lambda: writer.commit(1),
        lambda: writer.write(1, b"d"),
        lambda: writer.abort(2),
        lambda: writer.commit(1),
        lambda: raw.delete_records(topic, 3),
        lambda: writer.write(3, b"e"),
        lambda: writer.plain(b"f"),
        lambda: raw.delete_records(topic, -1),
        lambda: writer.abort(3),
    ]
    for step in steps:
        step()
        seen.append(raw.list_offset(topic, -1, isolation_level=COMMITTED).offset)
        seen.append(fetch(seen[-1]).last_stable_offset)

    assert seen == sorted(seen)
    assert seen[-1] == 10


# --- the list of aborted transactions ---------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [4, 11, 12, 18])
def test_aborted_list_is_null_only_for_read_uncommitted(raw, topic, writer, version):
    assert raw.fetch(topic, 0, version=version, isolation_level=COMMITTED).aborted_transactions == ()
    writer.write(1, b"a")
    writer.abort(1)

    assert raw.fetch(topic, 0, version=version).aborted_transactions is None
    assert aborted_of(raw.fetch(topic, 0, version=version, isolation_level=COMMITTED)) == [(1, 0)]
    assert aborted_of(raw.fetch(topic, 2, version=version, isolation_level=COMMITTED)) == []


def test_aborted_list_is_complete_from_every_offset_and_sorted_by_first_offset(fetch, writer):
    """Producers 1 and 2 overlap, and 2 starts later but aborts first. Then 3 commits, and 1 aborts again."""
    writer.write(1, b"0")
    writer.write(2, b"1")
    writer.write(3, b"2")
    writer.abort(2)
    writer.write(1, b"4")
    writer.abort(1)
    writer.commit(3)
    writer.write(1, b"7")
    writer.abort(1)

    named = [aborted_of(fetch(offset)) for offset in range(10)]
    assert named[:4] == [[(1, 0), (2, 1), (1, 7)]] * 4
    assert named[4:6] == [[(1, 0), (1, 7)]] * 2
    assert named[6:] == [[(1, 7)]] * 3 + [[]]


def test_aborted_list_omits_transactions_that_start_after_the_returned_batches(fetch, writer):
    batch = len(batch_of(b"0"))
    for number in range(5):
        writer.write(number, b"%d" % number)
    for number in range(5):
        writer.abort(number)

    for count in range(1, 6):
        data = fetch(0, partition_max_bytes=batch * count)
        assert base_offsets(data.records) == list(range(count))
        assert aborted_of(data) == [(number, number) for number in range(count)]
    assert aborted_of(fetch(0, partition_max_bytes=1)) == [(0, 0)]
    assert aborted_of(fetch(3, partition_max_bytes=batch * 2)) == [(number, number) for number in range(5)]


def test_aborted_list_is_empty_if_no_batch_is_returned(broker, raw, topic, writer):
    """The second partition's batches do not fit in the response."""
    other = raw.create_topic()
    of_other = BrokerWriter(broker, other.name)
    writer.plain(b"a")
    of_other.write(1, b"b")
    of_other.abort(1)
    parts = (FetchPartition(partition=0, partition_max_bytes=1_000_000, fetch_offset=0),)

    request = FetchRequest(
        max_wait_ms=0,
        min_bytes=1,
        max_bytes=1,
        isolation_level=COMMITTED,
        topics=(
            FetchTopic(topic=topic.name, partitions=parts),
            FetchTopic(topic=other.name, partitions=parts),
        ),
    )
    first, second = raw.ask(request, BY_NAME).responses

    assert base_offsets(first.partitions[0].records) == [0]
    assert (aborted_of(first.partitions[0]), aborted_of(second.partitions[0])) == ([], [])


def test_aborted_list_spans_segments_and_survives_a_restart(tmp_path):
    with Broker(tmp_path) as broker:
        with RawClient(broker.port) as raw:
            topic = raw.create_topic(segment_bytes=700)
            writer = BrokerWriter(broker, topic.name)
            for number in range(4):
                writer.write(1, b"%d" % number * 150)
                writer.write(2, b"%d" % number * 150)
                writer.abort(2)
                (writer.commit if number % 2 else writer.abort)(1)
            before = [aborted_of(raw.fetch(topic, offset, isolation_level=COMMITTED)) for offset in range(16)]
            seen = read_on(raw, topic)
        broker.restart()
        with RawClient(broker.port) as raw:
            after = [aborted_of(raw.fetch(topic, offset, isolation_level=COMMITTED)) for offset in range(16)]

            assert after == before
            assert before[0] == [(1, 0), (2, 1)]
            assert read_on(raw, topic) == seen
            assert values(seen) == [b"1" * 150, b"3" * 150]


@pytest.mark.parametrize("partition_max_bytes", [1, 100, 200, 300, 1_000, 100_000])
@pytest.mark.parametrize("version", [4, 18])
def test_read_committed_sees_the_same_records_at_any_size_limit(raw, topic, writer, partition_max_bytes, version):
    committed = []
    for number in range(12):
        producer_id = number % 3
        offset = writer.write(producer_id, b"%d" % number, b"%d again" % number)
        if number % 4 == 3:
            writer.abort(producer_id)
        else:
            writer.commit(producer_id)
            committed += [(offset, b"%d" % number), (offset + 1, b"%d again" % number)]

    for start in (0, 1, 2, 10, 11, 12):
        seen = read_on(raw, topic, start, version=version, partition_max_bytes=partition_max_bytes)
        assert seen == [each for each in committed if each[0] >= start]


# --- long polling ---------------------------------------------------------------------------------------------------


@pytest.fixture
def wait(broker, connect, topic):
    """Return a function that sends a long-polling fetch and returns its connection once the fetch is waiting."""

    def send(offset, **fields):
        reader, count = connect(), RequestCount(broker, "Fetch")
        reader.send(fetch_request(topic, offset, max_wait_ms=LONG_MS, **fields), BY_ID)
        count.wait_for(1)
        assert not reader.has_response()
        return reader

    return send


@pytest.fixture
def still_waits(broker):
    def look(reader):
        broker.metrics()  # runs the event loop once, so a ready response would be sent
        return not reader.has_response()

    return look


def the_partition(response):
    (of_topic,) = response.responses
    (data,) = of_topic.partitions
    return data


def test_read_committed_is_woken_by_the_commit_not_by_unstable_records(wait, still_waits, writer):
    writer.write(1, b"a")
    reader = wait(0, isolation_level=COMMITTED)

    writer.plain(b"b")
    writer.write(2, b"c")
    writer.commit(2)
    assert still_waits(reader)
    writer.commit(1)

    data = the_partition(reader.receive())
    assert base_offsets(data.records) == [0, 1, 2, 3, 4]
    assert (data.last_stable_offset, data.high_watermark) == (5, 5)


def test_read_uncommitted_is_woken_by_unstable_records(wait, writer):
    writer.write(1, b"a")
    reader = wait(1, isolation_level=UNCOMMITTED)

    writer.plain(b"b")

    assert offsets_and_values(the_partition(reader.receive()).records) == [(1, b"b")]


def test_read_committed_is_woken_by_an_abort_and_gets_it_in_the_list(wait, writer):
    writer.write(1, b"a")
    reader = wait(0, isolation_level=COMMITTED)

    writer.abort(1)

    data = the_partition(reader.receive())
    assert (base_offsets(data.records), aborted_of(data)) == ([0, 1], [(1, 0)])


def test_read_committed_is_woken_by_records_if_no_transaction_is_open(wait, writer):
    reader = wait(0, isolation_level=COMMITTED)

    writer.plain(b"a")

    assert base_offsets(the_partition(reader.receive()).records) == [0]


def test_min_bytes_counts_only_stable_records(wait, still_waits, writer):
    batch = len(batch_of(b"a"))
    writer.write(1, b"a")
    reader = wait(0, isolation_level=COMMITTED, min_bytes=2 * batch + MARKER_BYTES + 1)

    writer.plain(b"b")
    writer.commit(1)
    assert still_waits(reader)
    writer.plain(b"c")

    assert base_offsets(the_partition(reader.receive()).records) == [0, 1, 2, 3]


def test_fetch_past_the_last_stable_offset_waits_until_that_catches_up(wait, still_waits, writer):
    """The consumer has read this far with read_uncommitted."""
    writer.write(1, b"a")
    writer.write(2, b"b")
    reader = wait(2, isolation_level=COMMITTED)

    writer.commit(1)
    assert still_waits(reader)
    writer.commit(2)

    assert base_offsets(the_partition(reader.receive()).records) == [2, 3]


def test_timed_out_fetch_returns_the_current_offsets(raw, topic, writer):
    writer.write(1, b"a")

    data = raw.fetch(topic, 0, isolation_level=COMMITTED, max_wait_ms=20)

    assert (len(data.records), data.last_stable_offset, data.high_watermark) == (0, 0, 1)


# --- sessions -----------------------------------------------------------------------------------------------------


@pytest.fixture
def in_session(raw, topic):
    """Return a function that fetches in one session and returns the partition's data, or None if it is omitted."""
    epochs, session_ids = itertools.count(), [0]

    def fetch(offset=None):
        part = FetchPartition(partition=0, fetch_offset=offset or 0, partition_max_bytes=1_000_000)
        topics = () if offset is None else (FetchTopic(topic_id=topic.topic_id, partitions=(part,)),)
        request = FetchRequest(
            max_wait_ms=0,
            min_bytes=1,
            isolation_level=COMMITTED,
            session_id=session_ids[-1],
            session_epoch=next(epochs),
            topics=topics,
        )
        response = raw.ask(request, BY_ID)
        assert response.error_code == 0
        session_ids.append(response.session_id)
        return the_partition(response) if response.responses else None

    return fetch


def test_session_reports_changes_of_high_watermark_and_last_stable_offset(in_session, writer):
    assert in_session(0) is not None
    assert in_session() is None

    writer.write(1, b"a")
    told = in_session()
    assert (told.high_watermark, told.last_stable_offset, len(told.records)) == (1, 0, 0)
    assert in_session() is None

    writer.abort(1)
    told = in_session()
    assert (told.high_watermark, told.last_stable_offset, aborted_of(told)) == (2, 2, [(1, 0)])
    assert in_session(2) is None


def test_session_reports_a_last_stable_offset_moved_by_delete_records(in_session, raw, topic, writer):
    """Deleting the open transaction's records moves the log start, and the last stable offset with it."""
    writer.write(1, b"a")
    told = in_session(0)
    assert (told.high_watermark, told.last_stable_offset) == (1, 0)
    assert in_session(1) is None

    raw.delete_records(topic, -1)

    told = in_session()
    assert (told.high_watermark, told.last_stable_offset, told.log_start_offset) == (1, 1, 1)


TEN = batch_of(*(b"v%d" % index for index in range(10)))


READ_UNCOMMITTED, READ_COMMITTED = 0, 1


@pytest.mark.parametrize("isolation_level", [READ_UNCOMMITTED, READ_COMMITTED])
def test_sequential_fetches_read_everything_and_are_never_empty(raw, isolation_level):
    """kafka-go #807, #653, #781: readers got stuck at a batch that yields no records."""
    topic = raw.create_topic(segment_bytes=2 * len(TEN))
    for _ in range(7):
        raw.produce(topic, TEN)
    offset, reads = 0, 0

    while offset < 70:
        records = raw.fetch(topic, offset, max_bytes=1, isolation_level=isolation_level).records
        assert len(records) > 0
        offset = offsets_and_values(records)[-1][0] + 1
        reads += 1

    assert (offset, reads) == (70, 7)


@pytest.mark.parametrize("removed", range(1, 30, 4))
def test_fetch_below_the_last_stable_offset_is_never_empty(raw, removed):
    """sarama #2053, brod #659, kafkajs #403: readers stalled on empty responses although records existed."""
    topic = raw.create_topic(segment_bytes=2 * len(TEN))
    for _ in range(3):
        raw.produce(topic, TEN)
    raw.delete_records(topic, removed)

    for offset in range(removed, 30):
        data = raw.fetch(topic, offset, isolation_level=READ_COMMITTED, max_bytes=1)
        assert offsets_and_values(data.records)[-1][0] >= offset
    assert raw.fetch(topic, removed - 1).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


def test_read_uncommitted_gets_no_aborted_list(raw, topic):
    """franz-go PR #758: a list of aborted transactions made read_uncommitted consumers drop data."""
    raw.produce(topic, TEN)

    responses = [raw.ask(fetch_request(topic, 0), version) for version in (4, BY_NAME, 18)]

    assert [response.responses[0].partitions[0].aborted_transactions for response in responses] == [None] * 3


LATEST = -1


@pytest.mark.parametrize("is_commit", [True, False])
def test_read_committed_sees_no_record_of_an_open_transaction(raw, topic, writer, is_commit):
    """Redpanda PR #3036, Jepsen: the last stable offset was treated as inclusive, which exposed one record too many."""
    writer.plain(b"before")
    writer.write(1, b"undecided")

    assert values(read_on(raw, topic)) == [b"before"]
    writer.end(1, is_commit=is_commit)
    assert values(read_on(raw, topic)) == [b"before", *([b"undecided"] if is_commit else [])]


def test_log_that_starts_with_an_open_transaction_reads_as_empty(raw, topic, writer):
    """Redpanda PR #3159: a last stable offset equal to the log start tripped an assertion."""
    writer.write(1, b"first ever")

    data = raw.fetch(topic, 0, isolation_level=COMMITTED)

    assert (data.error_code, len(data.records), data.last_stable_offset, data.high_watermark) == (0, 0, 0, 1)
    assert raw.list_offset(topic, LATEST, isolation_level=COMMITTED).offset == 0


def test_last_stable_offset_never_decreases_across_a_restart(tmp_path):
    """Redpanda PRs #7544, #7521: offsets decreased after a leadership change during an open transaction."""
    seen = []

    def look(raw, topic):
        seen.append(raw.list_offset(topic, LATEST, isolation_level=COMMITTED).offset)
        seen.append(raw.fetch(topic, 0, isolation_level=COMMITTED).last_stable_offset)

    with Broker(tmp_path) as broker:
        with RawClient(broker.port) as raw:
            topic = raw.create_topic()
            writer = BrokerWriter(broker, topic.name)
            look(raw, topic)
            writer.plain(b"a")
            look(raw, topic)
            writer.write(1, b"b")
            writer.plain(b"c")
            look(raw, topic)
        broker.kill()
        broker.start()
        with RawClient(broker.port) as raw:
            look(raw, topic)
            BrokerWriter(broker, topic.name).plain(b"d")
            look(raw, topic)

    assert seen == sorted(seen)
    assert seen[:6] == [0, 0, 1, 1, 1, 1]


def test_read_committed_ends_at_the_last_stable_offset(raw, topic, writer):
    """nisshi PR #689: read_committed ended at the high watermark."""
    writer.plain(b"a")
    writer.write(1, b"b")
    writer.write(1, b"c")

    assert values(read_on(raw, topic)) == [b"a"]
    assert values(read_on(raw, topic, isolation=UNCOMMITTED)) == [b"a", b"b", b"c"]


def test_open_transaction_does_not_block_another_partition(broker, raw, topic, writer):
    """nisshi PR #713: a fetch stalled because of an unrelated transaction."""
    other = raw.create_topic(partitions=2)
    writer.write(1, b"open")
    BrokerWriter(broker, other.name, partition=0).write(1, b"open too")
    BrokerWriter(broker, other.name, partition=1).plain(b"a")

    assert base_offsets(raw.fetch(other, 0, partition=1, isolation_level=COMMITTED).records) == [0]
    part = [FetchPartition(partition=index, partition_max_bytes=1_000) for index in (0, 1)]
    request = FetchRequest(
        max_wait_ms=60_000,
        min_bytes=1,
        isolation_level=COMMITTED,
        topics=(FetchTopic(topic=other.name, partitions=part),),
    )
    (of_topic,) = raw.ask(request, BY_NAME).responses
    assert [base_offsets(data.records) for data in of_topic.partitions] == [[], [0]]


def test_latest_offset_depends_on_the_isolation_level(raw, topic, writer):
    """klag-exporter #104, SPARK-24720: lag and end offsets were computed from the high watermark."""
    writer.plain(b"a")
    writer.write(1, b"b")
    writer.plain(b"c")

    assert raw.list_offset(topic, LATEST, isolation_level=COMMITTED).offset == 1
    assert raw.list_offset(topic, LATEST, isolation_level=UNCOMMITTED).offset == 3
    writer.abort(1)
    assert raw.list_offset(topic, LATEST, isolation_level=COMMITTED).offset == 4


def test_readers_blocked_by_an_open_transaction_wake_only_when_it_ends(broker, connect, topic, writer):
    """Redpanda #17788: every record after an open transaction needlessly woke the read_committed consumers."""
    writer.write(1, b"open")
    readers, count = [connect() for _ in range(10)], RequestCount(broker, "Fetch")
    for reader in readers:
        reader.send(fetch_request(topic, 0, isolation_level=COMMITTED, max_wait_ms=60_000), BY_NAME)
    count.wait_for(len(readers))
    asked = requests_handled(broker, "Fetch")

    for number in range(50):
        writer.plain(b"%d" % number)
    broker.metrics()
    assert not any(reader.has_response() for reader in readers)
    writer.abort(1)

    for reader in readers:
        (of_topic,) = reader.receive().responses
        assert values(seen_in(of_topic.partitions[0], 0)) == [b"%d" % number for number in range(50)]
    assert requests_handled(broker, "Fetch") == asked


def test_read_uncommitted_returns_aborted_records(raw, topic, writer):
    """Redpanda #6630: read_uncommitted hid aborted records."""
    writer.write(1, b"a", b"b", b"c")
    writer.abort(1)

    assert values(read_on(raw, topic, isolation=UNCOMMITTED)) == [b"a", b"b", b"c"]


@pytest.mark.parametrize("version", [4, 11, 18])
def test_read_committed_gets_every_aborted_transaction_in_the_range(raw, topic, writer, version):
    """nisshi PR #716: the list was always empty, so clients delivered aborted records."""
    writer.write(1, b"a")
    writer.write(2, b"b")
    writer.abort(1)
    writer.commit(2)
    writer.write(2, b"c")
    writer.abort(2)

    data = raw.fetch(topic, 0, version=version, isolation_level=COMMITTED)

    assert aborted_of(data) == [(1, 0), (2, 4)]
    assert values(seen_in(data, 0)) == [b"b"]


@pytest.mark.parametrize("offset", range(12))
def test_aborted_list_includes_a_transaction_that_began_before_the_fetch_offset(raw, topic, writer, offset):
    """franz-go d6655dd5, librdkafka #3020: the transaction was omitted, so its remaining records were delivered."""
    for number in range(10):
        writer.write(1, b"%d" % number)
    writer.abort(1)
    writer.plain(b"after")

    data = raw.fetch(topic, offset, isolation_level=COMMITTED)

    assert aborted_of(data) == ([(1, 0)] if offset < 11 else [])
    assert values(seen_in(data, offset)) == [b"after"]


def test_commit_markers_do_not_end_an_aborted_transaction(raw, topic, writer):
    """brod #659: a reader stopped filtering an aborted transaction at another marker of its producer."""
    writer.write(1, b"a")
    writer.commit(1)
    writer.write(1, b"b")
    writer.write(2, b"c")
    writer.commit(2)
    writer.write(1, b"d")
    writer.abort(1)
    writer.write(1, b"e")
    writer.commit(1)

    for offset in range(9):
        data = raw.fetch(topic, offset, isolation_level=COMMITTED)
        expected = [(0, b"a"), (3, b"c"), (7, b"e")]
        assert seen_in(data, offset) == [each for each in expected if each[0] >= offset]


@pytest.mark.parametrize("seed", range(4))
def test_random_mix_of_commits_and_aborts_yields_only_committed_records(raw, topic, writer, seed):
    """kafka-python #1707, kafka-go #1332, #1446: aborted records and control records were delivered."""
    rng, committed, opened = random.Random(seed), [], {}
    for number in range(60):
        producer_id = rng.randint(1, 4)
        if producer_id in opened and rng.random() < 0.4:
            is_commit = rng.random() < 0.5
            writer.end(producer_id, is_commit=is_commit)
            written = opened.pop(producer_id)
            committed += written if is_commit else []
        elif rng.random() < 0.2:
            committed.append((writer.plain(b"%d" % number), b"%d" % number))
        else:
            offset = writer.write(producer_id, b"%d" % number)
            opened.setdefault(producer_id, []).append((offset, b"%d" % number))
    for producer_id in opened:
        writer.abort(producer_id)

    for limits in ({}, {"partition_max_bytes": 1}, {"partition_max_bytes": 300}):
        assert read_on(raw, topic, **limits) == sorted(committed)


def test_aborted_list_is_consistent_with_the_returned_records(connect, topic, writer, broker):
    """KoP #1283, #1856: the last stable offset and the list were read at different times, exposing aborted records.

    The fetch waits for more bytes than exist. A transaction that aborts meanwhile must appear in both the records and
    the list.
    """
    reader, count = connect(), RequestCount(broker, "Fetch")
    batch = len(batch_of(b"a"))
    request = fetch_request(topic, 0, isolation_level=COMMITTED, min_bytes=8 * batch, max_wait_ms=60_000)
    reader.send(request, BY_NAME)
    count.wait_for(1)

    for _ in range(4):
        writer.write(1, b"aborted")
        writer.abort(1)

    (of_topic,) = reader.receive().responses
    (data,) = of_topic.partitions
    last = [header for _, header in iter_headers(data.records)][-1]
    assert last.next_offset <= data.last_stable_offset
    assert aborted_of(data) == [(1, first) for first in (0, 2, 4, 6) if first < last.next_offset]
    assert seen_in(data, 0) == []


@pytest.mark.parametrize("isolation", [COMMITTED, UNCOMMITTED])
def test_reader_advances_over_markers_and_aborted_records(raw, topic, writer, isolation):
    """Readers stalled on responses that held only control batches.

    See kafka-go #807, #653, #781, sarama #2053, brod #659, and kafkajs #403, #1256.
    """
    for producer_id in range(5):
        writer.write(producer_id, b"aborted")
    for producer_id in range(5):
        writer.abort(producer_id)
    writer.plain(b"last")

    for offset in range(11):
        seen = read_on(raw, topic, offset, isolation=isolation, partition_max_bytes=1)
        assert seen[-1] == (10, b"last")
        assert len(seen) == (1 if isolation is COMMITTED else 1 + max(0, 5 - offset))
    data = raw.fetch(topic, 5, isolation_level=isolation, partition_max_bytes=1)
    assert [header.is_control for _, header in iter_headers(data.records)] == [True]


def test_markers_leave_offset_gaps_and_nothing_is_renumbered(raw, topic, writer):
    """Pinot #18337, SPARK-25005, Hudi #8258: offset gaps were mistaken for data loss, or counted as records."""
    writer.write(1, b"a")
    writer.commit(1)
    writer.write(1, b"b")
    writer.abort(1)
    writer.plain(b"c")
    writer.write(1, b"d")
    writer.commit(1)

    assert read_on(raw, topic) == [(0, b"a"), (4, b"c"), (5, b"d")]
    for start, expected in ((1, [4, 5]), (2, [4, 5]), (3, [4, 5]), (6, []), (7, [])):
        assert [offset for offset, _ in read_on(raw, topic, start)] == expected
    assert raw.list_offset(topic, LATEST, isolation_level=COMMITTED).offset == 7


@pytest.mark.parametrize("is_commit", [True, False])
def test_marker_has_the_exact_control_record_format(raw, topic, writer, is_commit):
    """kfake: control records had no value, and strict readers rejected them."""
    writer.write(1, b"a")
    writer.end(1, is_commit=is_commit, coordinator_epoch=7)

    _, (position, header) = iter_headers(raw.fetch(topic, 0).records)
    records = raw.fetch(topic, 0).records
    (record,) = decode_records(records, position, header=header)

    assert (header.is_control, header.is_transactional, header.base_sequence, header.record_count) == (
        True,
        True,
        -1,
        1,
    )
    assert header.attributes & 7 == 0
    assert decode_control_type(record.key) is (ControlType.COMMIT if is_commit else ControlType.ABORT)
    assert record.key == bytes([0, 0, 0, int(is_commit)])
    assert record.value == bytes([0, 0, 0, 0, 0, 7])
    assert decode_marker(record).coordinator_epoch == 7
