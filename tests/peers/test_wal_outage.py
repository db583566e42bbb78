"""A WAL region on a real Apache Kafka, whose transaction times out in the middle of a write."""

from uuid import uuid4

import pytest

from exactlog.client import ClientSettings, connect
from exactlog.client.wire.coordinators import Coordinators
from exactlog.core.protocol.messages.end_txn import EndTxnRequest
from exactlog.errors import RegionFenced, UnavailableError, WriteOutcomeUnknownError
from exactlog.wal import Wal
from exactlog.wal.client_backend import ClientBackend
from tests.support.waiting import async_wait_until

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.xdist_group("kafka")]


@pytest.mark.parametrize("has_other_owner", [False, True])
async def test_region_continues_after_an_outage_unless_it_has_another_owner(apache_kafka, monkeypatch, has_other_owner):
    url, namespace, request = f"kafka://{apache_kafka.bootstrap_servers}", f"n{uuid4().hex[:8]}", Coordinators.request

    async def without_end(self, key, message, *arguments, **options):
        if isinstance(message, EndTxnRequest):
            raise UnavailableError("the coordinator is unreachable")
        return await request(self, key, message, *arguments, **options)

    async def is_aborted():
        return (await client.describe_transaction(f"{namespace}_wal_1")).state == "CompleteAbort"

    async with Wal.open(url, namespace=namespace) as first:  # waits for a coordinator that is still starting
        await (await first.open_region(1, create=True)).write(3, [b"one"])
    client = connect(url, ClientSettings(deadline_ms=4_000))
    async with ClientBackend(client, transaction_timeout_ms=2_000) as log, Wal.open(log, namespace=namespace) as wal:
        region = await wal.open_region(1)
        with monkeypatch.context() as patched:
            patched.setattr(Coordinators, "request", without_end)
            with pytest.raises(WriteOutcomeUnknownError):
                await region.write(3, [b"timed out"])
        await async_wait_until(is_aborted)

        if has_other_owner:
            async with Wal.open(url, namespace=namespace) as other:
                await other.open_region(1)
                with pytest.raises(RegionFenced):
                    await region.write(3, [b"late"])
        else:
            assert await region.write(3, [b"two"]) == 2
            assert [entry.payload async for entry in region.scan()] == [b"one", b"two"]
