"""Conditional appends against a toy cluster."""

import pytest

from exactlog.client import Committed, Conflicted, PayloadDiffers
from exactlog.client.ports import ClientSettings
from exactlog.client.transactions import OutcomeUnknownError
from exactlog.core.codec.compression import Compression
from exactlog.core.codec.wire_types import Versions
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import (
    DecodeError,
    EncodeError,
    KafkaError,
    NotFoundError,
    UnsupportedError,
)
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.produce import ProduceConditions, ProduceRequest
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.payload_crc import payload_crc
from exactlog.core.record.record_format import decode_records
from exactlog.errors import UnavailableError
from tests.support.patience import impatient
from tests.unit.client.toy_broker import HangUpError, ToyCluster, produced, running

ONE_ATTEMPT = ClientSettings(backoff_ms=5_000, backoff_ms_max=5_000)
RECORDS = [NewRecord(b"a", key=b"k"), NewRecord(b"b", headers=(("h", None),), timestamp_ms=5)]


def cluster_with(*leaders: int, **options) -> ToyCluster:
    cluster = ToyCluster(broker_count=max(leaders, default=1), **options)
    cluster.add_topic("orders", leaders=leaders or (1,))
    return cluster


def sent_parts(cluster: ToyCluster) -> list:
    """Return the partition data of each Produce request, in order."""
    return [request.topic_data[0].partition_data[0] for request in cluster.requests_of(ProduceRequest)]


def hang_up(*_):
    raise HangUpError


def carry_out_and_hang_up(broker, request, version):
    """Apply the request, then close the connection without responding."""
    broker.cluster.handle_produce(broker, request, version)
    raise HangUpError


def reject(error_code: ErrorCode, **fields):
    return lambda broker, request, version: produced(request, error_code=error_code, **fields)


def script(cluster: ToyCluster, *responses) -> ToyCluster:
    cluster.scripts[ApiKey.PRODUCE].extend(responses)
    return cluster


async def test_records_become_one_batch_and_one_version():
    cluster = cluster_with(1, 1)
    async with running(cluster) as client:
        assert await client.append("orders", 1, RECORDS) == Committed(1, 0, 1)
        assert await client.append("orders", 1, RECORDS, expected_version=1) == Committed(2, 2, 3)
        assert await client.append("orders", 1, RECORDS, txn_id="t") == Committed(3, 4, 5)
    batches = [part.records for part in sent_parts(cluster)]
    assert [decode_header(batch).record_count for batch in batches] == [2, 2, 2]
    assert [decode_header(batch).has_producer_id for batch in batches] == [False] * 3
    first, second = decode_records(batches[0])
    assert (first.key, first.value) == (b"k", b"a")
    assert first.timestamp_ms > 1_700_000_000_000
    assert (second.headers, second.timestamp_ms) == ((("h", None),), 5)


async def test_conditions_include_the_checksum_of_the_original_records():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        await client.append("orders", 0, RECORDS)
        await client.append("orders", 0, RECORDS, expected_version=1, txn_id="t")
    crc = int(payload_crc(RECORDS), 16)
    assert [part.conditions for part in sent_parts(cluster)] == [
        ProduceConditions(payload_crc=crc),
        ProduceConditions(expected_version=1, txn_id="t", payload_crc=crc),
    ]


async def test_plain_produce_sends_no_conditions():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        await client.produce("orders", RECORDS)
    assert [part.conditions for part in sent_parts(cluster)] == [None]


async def test_version_mismatch_is_a_conflict_with_both_versions():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        await client.append("orders", 0, RECORDS)
        assert await client.append("orders", 0, RECORDS, expected_version=7) == Conflicted(expected=7, actual=1)
    assert cluster.topics["orders"].logs[0].log_end == 2


async def test_reused_id_with_other_records_is_detected():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        await client.append("orders", 0, RECORDS, txn_id="t")
        assert await client.append("orders", 0, RECORDS, txn_id="t") == Committed(1, 0, 1)
        assert await client.append("orders", 0, RECORDS[:1], txn_id="t") == PayloadDiffers("that id came before", 1)


async def test_batch_can_be_compressed():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        await client.append("orders", 0, RECORDS, compression=Compression.ZSTD)
    assert decode_header(sent_parts(cluster)[0].records).compression is Compression.ZSTD


@pytest.mark.parametrize(
    ("features", "message"),
    [
        ({}, r"127\.0\.0\.1:\d+ .*exactlog\.append$"),
        ({"transaction.version": Versions(0, 2)}, r"exactlog\.append$"),
        ({"exactlog.append": Versions(2, 3)}, r"exactlog\.append .*2 to 3"),
    ],
)
async def test_broker_without_the_feature_gets_no_request(features, message):
    cluster = cluster_with(1)
    cluster.features = features
    async with running(cluster) as client:
        with pytest.raises(UnsupportedError, match=message) as error:
            await client.append("orders", 0, RECORDS, expected_version=0)
    assert (error.value.code, error.value.retryable) == ("unsupported", False)
    assert cluster.requests_of(ProduceRequest) == []


async def test_broker_without_tagged_fields_gets_no_request():
    cluster = cluster_with(1, versions={ApiKey.PRODUCE: Versions(3, 8)})
    async with running(cluster) as client:
        with pytest.raises(UnsupportedError, match=r"Produce .*3 to 8.*9 to 13"):
            await client.append("orders", 0, RECORDS, expected_version=0)
    assert cluster.requests_of(ProduceRequest) == []


@pytest.mark.parametrize(("has_topic_ids", "version"), [(True, 13), (False, 12)])
async def test_topic_id_is_used_when_available(has_topic_ids, version):
    cluster = ToyCluster()
    cluster.has_topic_ids = has_topic_ids
    cluster.add_topic("orders")
    async with running(cluster) as client:
        await client.append("orders", 0, RECORDS)
    assert cluster.versions_of(ProduceRequest) == [version]


async def test_append_creates_no_topic():
    cluster = ToyCluster()
    async with running(cluster) as client:
        with pytest.raises(NotFoundError, match="orders"):
            await client.append("orders", 0, RECORDS)
    assert cluster.topics == {}


async def test_invalid_arguments_fail_immediately():
    async with running(cluster_with(1)) as client:
        with pytest.raises(ValueError, match="record"):
            await client.append("orders", 0, [])
        with pytest.raises(ValueError, match=r"expected_version.*-1"):
            await client.append("orders", 0, RECORDS, expected_version=-1)
        with pytest.raises(EncodeError, match="32767"):
            await client.append("orders", 0, RECORDS, txn_id="x" * 40_000)


# --- lost responses ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("lose", [hang_up, carry_out_and_hang_up])
@pytest.mark.parametrize("expected_version", [None, 0])
async def test_lost_response_with_txn_id_is_retried_without_a_duplicate(lose, expected_version):
    cluster = script(cluster_with(1), lose, lose)
    async with running(cluster) as client:
        appended = await client.append("orders", 0, RECORDS, expected_version=expected_version, txn_id="t")
    assert appended == Committed(1, 0, 1)
    assert cluster.topics["orders"].logs[0].log_end == 2
    first, second, third = sent_parts(cluster)
    assert first == second == third


@pytest.mark.parametrize("lose", [hang_up, carry_out_and_hang_up])
@pytest.mark.parametrize("expected_version", [None, 0])
async def test_lost_response_without_txn_id_is_unknown(lose, expected_version):
    cluster = script(cluster_with(1), lose)
    async with running(cluster) as client:
        with pytest.raises(OutcomeUnknownError, match=r"orders-0.*connection") as error:
            await client.append("orders", 0, RECORDS, expected_version=expected_version)
    assert not error.value.retryable
    assert error.value.code == "outcome-unknown"
    assert len(cluster.requests_of(ProduceRequest)) == 1


async def test_timeout_is_an_unknown_outcome():
    cluster = script(cluster_with(1), lambda *_: None)
    async with running(cluster, ClientSettings(request_timeout_ms=20)) as client:
        with pytest.raises(OutcomeUnknownError, match=r"Produce.*20 ms"):
            await client.append("orders", 0, RECORDS, expected_version=0)


@pytest.mark.usefixtures("patient_deadlines")
async def test_unknown_outcome_with_txn_id_is_retryable():
    cluster = script(cluster_with(1), carry_out_and_hang_up)
    async with running(cluster, ONE_ATTEMPT) as client:
        with (
            impatient(ONE_ATTEMPT, deadline_ms=300),
            pytest.raises(OutcomeUnknownError, match=r"orders-0.*300 ms") as error,
        ):
            await client.append("orders", 0, RECORDS, txn_id="t")
        assert error.value.retryable
        assert "txn_id" in error.value.hint
        assert await client.append("orders", 0, RECORDS, txn_id="t") == Committed(1, 0, 1)


@pytest.mark.parametrize("code", [ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND])
async def test_error_after_append_is_an_unknown_outcome(code):
    cluster = script(cluster_with(1), reject(code), reject(code))
    async with running(cluster) as client:
        with pytest.raises(OutcomeUnknownError, match=f"orders-0.*{code.name}"):
            await client.append("orders", 0, RECORDS, expected_version=0)
        assert await client.append("orders", 0, RECORDS, txn_id="t") == Committed(1, 0, 1)


async def test_response_without_version_is_an_unknown_outcome():
    cluster = script(cluster_with(1), lambda broker, request, version: produced(request, base_offset=0))
    async with running(cluster) as client:
        with pytest.raises(OutcomeUnknownError, match="delta version") as error:
            await client.append("orders", 0, RECORDS)
    assert isinstance(error.value.__cause__, DecodeError)


# --- rejections -------------------------------------------------------------------------------------------------


async def test_transient_rejection_is_retried_without_txn_id():
    cluster = script(cluster_with(1), reject(ErrorCode.KAFKA_STORAGE_ERROR), reject(ErrorCode.LEADER_NOT_AVAILABLE))
    async with running(cluster) as client:
        assert await client.append("orders", 0, RECORDS, expected_version=0) == Committed(1, 0, 1)


@pytest.mark.usefixtures("patient_deadlines")
async def test_persistent_storage_error_raises():
    rejection = reject(ErrorCode.KAFKA_STORAGE_ERROR, error_message="no space left")
    cluster = script(cluster_with(1), rejection)
    async with running(cluster, ONE_ATTEMPT) as client:
        with impatient(ONE_ATTEMPT, deadline_ms=300), pytest.raises(UnavailableError) as raised:
            await client.append("orders", 0, RECORDS, expected_version=0)
    assert raised.value.kafka_error is ErrorCode.KAFKA_STORAGE_ERROR
    assert "KAFKA_STORAGE_ERROR (no space left)" in str(raised.value)


async def test_lost_response_after_storage_error_is_unknown():
    cluster = script(cluster_with(1), reject(ErrorCode.KAFKA_STORAGE_ERROR), carry_out_and_hang_up)
    async with running(cluster) as client:
        with pytest.raises(OutcomeUnknownError):
            await client.append("orders", 0, RECORDS, expected_version=0)


async def test_invalid_conditions_are_rejected_with_the_broker_message():
    rejection = reject(ErrorCode.INVALID_REQUEST, error_message="a txn_id has 1 to 256 characters")
    cluster = script(cluster_with(1), rejection)
    async with running(cluster) as client:
        with pytest.raises(KafkaError, match=r"orders-0.*INVALID_REQUEST.*a txn_id has 1 to 256") as error:
            await client.append("orders", 0, RECORDS, txn_id="")
    assert not error.value.retryable


async def test_oversized_batch_is_not_split():
    cluster = script(cluster_with(1), reject(ErrorCode.MESSAGE_TOO_LARGE))
    async with running(cluster) as client:
        with pytest.raises(KafkaError, match="MESSAGE_TOO_LARGE"):
            await client.append("orders", 0, RECORDS)
    assert len(cluster.requests_of(ProduceRequest)) == 1


async def test_leader_change_is_followed():
    cluster = ToyCluster(broker_count=2)
    cluster.add_topic("orders", leaders=(1,))
    async with running(cluster) as client:
        await client.append("orders", 0, RECORDS)
        cluster.topics["orders"].logs[0].leader_id = 2
        assert await client.append("orders", 0, RECORDS, expected_version=1) == Committed(2, 2, 3)
