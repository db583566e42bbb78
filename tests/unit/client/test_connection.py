"""One connection: version negotiation, pipelining and failures."""

import asyncio
import contextlib
import socket
import struct
from functools import partial

import pytest

from exactlog.client.ports import ClientSettings
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.broker_versions import BrokerVersions
from exactlog.client.wire.connection import WireConnection
from exactlog.core.codec.wire_types import Versions
from exactlog.core.model.errors import DecodeError, UnavailableError, UnsupportedError
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from exactlog.core.protocol.messages.produce import ProduceRequest, ProduceResponse
from tests.support.patience import impatient
from tests.unit.client.toy_broker import HangUpError, ToyCluster, running
from tests.unit.network.harness import respond_later, serving

SETTINGS = ClientSettings(request_timeout_ms=10_000)
HASTY = ClientSettings(request_timeout_ms=20)


@contextlib.asynccontextmanager
async def connected(cluster: ToyCluster, settings: ClientSettings = SETTINGS):
    async with running(cluster):
        connection = await WireConnection.open(Address("127.0.0.1", cluster.brokers[0].port), settings)
        try:
            yield connection
        finally:
            await connection.close()


async def ask_metadata(connection: WireConnection) -> MetadataResponse:
    return await connection.request(MetadataRequest(topics=()), MetadataResponse, version=12)


# --- versions -------------------------------------------------------------------------------------------------


async def test_handshake_exchanges_versions_and_client_name():
    cluster = ToyCluster()
    async with connected(cluster) as connection:
        assert connection.versions.served[ApiKey.PRODUCE] == Versions(3, 13)
    (request,) = cluster.requests_of(ApiVersionsRequest)
    assert request.client_software_name == "exactlog"
    assert cluster.versions_of(ApiVersionsRequest) == [4]


@pytest.mark.parametrize(("highest", "then"), [(3, [3]), (0, [0])])
async def test_handshake_falls_back_to_an_older_version(highest, then):
    cluster = ToyCluster(versions={ApiKey.API_VERSIONS: Versions(0, highest)})
    async with connected(cluster) as connection:
        assert connection.versions.served[ApiKey.PRODUCE] == Versions(3, 13)
        await ask_metadata(connection)
    assert cluster.versions_of(ApiVersionsRequest) == then


async def test_handshake_reports_features():
    cluster = ToyCluster()
    cluster.features = {"transaction.version": Versions(0, 2)}
    async with connected(cluster) as connection:
        assert connection.versions.features == {"transaction.version": Versions(0, 2)}
        connection.versions.check_feature("transaction.version", level=2)
        with pytest.raises(UnsupportedError, match="0 to 2"):
            connection.versions.check_feature("transaction.version", level=3)


async def test_old_broker_has_no_features():
    cluster = ToyCluster(versions={ApiKey.API_VERSIONS: Versions(0, 2)})
    async with connected(cluster) as connection:
        assert connection.versions.features == {}


def test_highest_shared_version_is_picked():
    versions = BrokerVersions("b:1", {ApiKey.FETCH: Versions(0, 11), ApiKey.PRODUCE: Versions(0, 99)})
    assert versions.pick(ApiKey.FETCH) == 11
    assert versions.pick(ApiKey.PRODUCE) == 13
    assert versions.pick(ApiKey.PRODUCE, at_most=12) == 12
    assert versions.serves(ApiKey.FETCH)
    assert not versions.serves(ApiKey.METADATA)


@pytest.mark.parametrize(
    ("served", "bounds", "message"),
    [
        (Versions(0, 2), {}, "b:1 .*Produce .*0 to 2.*3 to 13"),
        (Versions(14, 20), {}, "b:1 .*Produce .*14 to 20.*3 to 13"),
        (Versions(0, 6), {"at_least": 7}, "b:1 .*Produce .*0 to 6.*7 to 13"),
        (Versions(13, 13), {"at_most": 12}, "b:1 .*Produce .*13 to 13.*3 to 12"),
        (None, {}, "b:1 .*Produce"),
    ],
)
def test_version_mismatch_names_both_ranges(served, bounds, message):
    versions = BrokerVersions("b:1", {} if served is None else {ApiKey.PRODUCE: served})
    with pytest.raises(UnsupportedError, match=message):
        versions.pick(ApiKey.PRODUCE, **bounds)


# --- requests -------------------------------------------------------------------------------------------------


async def test_pipelined_responses_match_their_requests():
    cluster = ToyCluster()
    for name in ("first", "second"):
        cluster.scripts[ApiKey.METADATA].append(lambda *_, name=name: MetadataResponse(cluster_id=name))
    async with connected(cluster) as connection:
        responses = await asyncio.gather(ask_metadata(connection), ask_metadata(connection))
    assert [response.cluster_id for response in responses] == ["first", "second"]


async def test_request_timeout_closes_the_connection():
    cluster = ToyCluster()
    async with connected(cluster) as connection:
        cluster.scripts[ApiKey.METADATA].append(lambda *_: None)
        with (
            impatient(SETTINGS, request_timeout_ms=20),
            pytest.raises(UnavailableError, match=r"127\.0\.0\.1:\d+: .*Metadata.*20 ms"),
        ):
            await ask_metadata(connection)
        assert connection.is_closed
        with pytest.raises(UnavailableError, match="Metadata"):
            await ask_metadata(connection)


async def test_cancelled_request_closes_a_connection_without_other_callers():
    cluster = ToyCluster()
    async with connected(cluster) as connection:
        cluster.scripts[ApiKey.METADATA].append(lambda *_: None)
        asking = asyncio.create_task(ask_metadata(connection))
        await asyncio.sleep(0)
        asking.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asking
        assert connection.is_closed


async def test_cancelled_write_keeps_its_connection_until_its_deadline():
    cluster = ToyCluster()
    async with connected(cluster) as connection:
        cluster.scripts[ApiKey.PRODUCE].append(lambda *_: None)
        cluster.scripts[ApiKey.METADATA].append(lambda *_: None)
        write = ProduceRequest(acks=-1, timeout_ms=1, topic_data=())
        writing = asyncio.create_task(connection.request(write, ProduceResponse, version=9, timeout_ms=200))
        await asyncio.sleep(0)
        writing.cancel()
        await asyncio.wait([writing])
        with pytest.raises(UnavailableError, match="no response to Produce within 200 ms"):
            await ask_metadata(connection)


async def test_cancelled_request_keeps_its_deadline():
    cluster = ToyCluster()
    async with connected(cluster) as connection:
        cluster.scripts[ApiKey.METADATA].extend([lambda *_: None] * 2)
        request = partial(connection.request, MetadataRequest(topics=()), MetadataResponse, version=12)
        cancelled, other = (asyncio.create_task(request(timeout_ms=limit_ms)) for limit_ms in (20, 100_000))
        await asyncio.sleep(0)
        cancelled.cancel()
        with pytest.raises(UnavailableError, match="within 20 ms"):
            await other


async def test_lost_connection_fails_all_pending_requests():
    def hang_up(*_):
        raise HangUpError

    cluster = ToyCluster()
    cluster.scripts[ApiKey.METADATA].extend([lambda *_: None, hang_up])
    async with connected(cluster) as connection:
        endings = await asyncio.gather(ask_metadata(connection), ask_metadata(connection), return_exceptions=True)
    assert [type(ending) for ending in endings] == [UnavailableError] * 2
    assert "lost" in str(endings[0])


async def test_malformed_response_names_its_api():
    cluster = ToyCluster()
    cluster.scripts[ApiKey.METADATA].append(lambda *_: b"\x00\x00\x00")
    async with connected(cluster) as connection:
        with pytest.raises(DecodeError, match="Metadata version 12"):
            await ask_metadata(connection)


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        (struct.pack(">ii", 4, 77), "77"),
        (struct.pack(">i", -1), "-1 bytes"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "an HTTP response"),
        (b"SSH-2.0\r\n", r"\d+ bytes"),
        (b"\x00\x00", "closed"),
        (b"", "closed"),
    ],
)
async def test_invalid_frame_fails_immediately(raw, message):
    async def serve(reader, writer):
        await reader.read(1)
        writer.write(raw)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        with pytest.raises(UnavailableError, match=message):
            await WireConnection.open(Address("127.0.0.1", server.sockets[0].getsockname()[1]), SETTINGS)


async def test_silent_broker_times_out_the_handshake():
    async with serving(respond_later) as served:
        with pytest.raises(UnavailableError, match=r"ApiVersions.*20 ms"):
            await WireConnection.open(Address(*served.address), HASTY)


async def test_refused_connection_has_a_hint():
    async with serving() as served:
        address = Address(*served.address)
        await served.server.stop(drain_ms=0)
        with pytest.raises(UnavailableError, match=rf"{address}: .*refused") as rejected:
            await WireConnection.open(address, SETTINGS)
    assert "exactlog serve" in rejected.value.hint
    assert rejected.value.retryable


# --- closing with unsent data ---------------------------------------------------------------------------------


@contextlib.asynccontextmanager
async def narrow_connection():
    """Yield a connection with a send buffer of a few kilobytes, and its peer socket, which is not being read."""
    ours, theirs = socket.socketpair()
    ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)
    with theirs:
        yield WireConnection(Address("there", 1), HASTY, *await asyncio.open_connection(sock=ours)), theirs


def request_of(kilobytes):
    return MetadataRequest(topics=(MetadataRequestTopic(name="x" * 1_000),) * kilobytes)


@pytest.mark.parametrize("kilobytes", [1, 40, 400])
async def test_close_does_not_wait_for_a_stalled_broker(kilobytes):
    async with narrow_connection() as (connection, _):
        with pytest.raises(UnavailableError):
            await connection.request(request_of(kilobytes), MetadataResponse, version=1)
        await connection.close()


@pytest.mark.parametrize("kilobytes", [1, 40, 400])
async def test_acks_0_request_is_flushed_before_close(kilobytes):
    async with narrow_connection() as (connection, theirs):
        with theirs.makefile("rb") as stream:
            reading = asyncio.create_task(asyncio.to_thread(stream.read))
            for _ in range(3):
                await connection.send_without_response(request_of(kilobytes), version=1)
            await connection.close()
            assert (await reading).count(b"x" * 1_000) == 3 * kilobytes


@pytest.mark.parametrize("turns", range(5))
@pytest.mark.parametrize("has_response", [True, False])
async def test_request_in_any_turn_of_the_event_loop_after_a_reset_reports_the_lost_connection(turns, has_response):
    async with narrow_connection() as (connection, theirs):
        await connection.send_without_response(request_of(1), version=1)
        theirs.close()  # with unread data, this resets the connection
        for _ in range(turns):
            await asyncio.sleep(0)

        request = partial(connection.request, response=MetadataResponse)
        with pytest.raises(UnavailableError, match="connection lost"):
            await (request if has_response else connection.send_without_response)(request_of(1), version=1)
        await connection.close()
