import pytest

from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import crc_is_valid, decode_header
from exactlog.core.record.record_format import decode_records


def test_header_fields_have_defaults():
    header = decode_header(build_batch([NewRecord(b"v")]))

    assert (header.base_offset, header.leader_epoch, header.attributes) == (0, -1, 0)
    assert (header.producer_id, header.producer_epoch, header.base_sequence) == (-1, -1, -1)
    assert (header.base_timestamp, header.max_timestamp, header.record_count) == (-1, -1, 1)


def test_header_carries_all_given_fields():
    batch = build_batch(
        [NewRecord(b"v", timestamp_ms=50), NewRecord(b"w", timestamp_ms=60)],
        base_offset=1000,
        producer_id=2**62,
        producer_epoch=32767,
        base_sequence=2**31 - 1,
        is_transactional=True,
        append_time_ms=70,
        leader_epoch=4,
    )

    header = decode_header(batch)

    assert crc_is_valid(batch)
    assert (header.base_offset, header.last_offset_delta, header.leader_epoch) == (1000, 1, 4)
    assert (header.producer_id, header.producer_epoch, header.base_sequence) == (2**62, 32767, 2**31 - 1)
    assert (header.base_timestamp, header.max_timestamp, header.record_count) == (50, 70, 2)
    assert header.is_transactional
    assert header.is_log_append_time
    assert [record.timestamp_ms for record in decode_records(batch)] == [70, 70]


def test_max_timestamp_need_not_be_the_last_records():
    batch = build_batch([NewRecord(b"v", timestamp_ms=at) for at in (20, 90, 10)])

    assert (decode_header(batch).base_timestamp, decode_header(batch).max_timestamp) == (20, 90)


def test_built_batch_is_mutable():
    assert isinstance(build_batch([NewRecord(b"v")]), bytearray)


def test_empty_batch_is_rejected():
    with pytest.raises(ValueError, match="at least one record"):
        build_batch([])


@pytest.mark.parametrize(
    "values",
    [{"base_offset": 2**63}, {"producer_epoch": 32768}, {"base_sequence": 2**31}, {"append_time_ms": 2**63}],
)
def test_out_of_range_header_value_is_rejected(values):
    with pytest.raises(ValueError, match="does not fit"):
        build_batch([NewRecord(b"v")], **values)


def test_timestamp_delta_over_64_bits_is_rejected():
    with pytest.raises(ValueError, match="does not fit"):
        build_batch([NewRecord(b"v", timestamp_ms=-(2**63)), NewRecord(b"w", timestamp_ms=2**63 - 1)])


@pytest.mark.parametrize(("given", "stored"), [([-1, 0, 90], [70, 0, 90]), ([50, -1], [50, 70])])
def test_records_without_a_timestamp_get_the_current_time(given, stored):
    batch = build_batch([NewRecord(b"v", timestamp_ms=each) for each in given], now_ms=70)

    assert batch == build_batch([NewRecord(b"v", timestamp_ms=each) for each in stored])
