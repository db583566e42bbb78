"""Direct appends that a broker must reject, because they are invalid or their client lacks a permission."""

import pytest
from msgspec.structs import replace

from exactlog.client import NewRecord, connect
from exactlog.client.wire.produce_exchange import exchange_produce
from exactlog.core.codec.compression import Compression
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import DIRECT_RECORDS_MAX
from exactlog.core.protocol.messages.produce import (
    DirectConditions,
    KeyCondition,
    PartitionProduceData,
    ProduceConditions,
)
from exactlog.core.record.batch_builder import build_batch
from exactlog.testing import Broker
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with

RECORD = NewRecord(b"not an action", b"k", timestamp_ms=1)
NUMBERED = KeyCondition(key=b"k", unchanged_since=0, first_number=1, last_number=1)


class Owner:
    """Sends direct appends to a topic whose one record has the key of `NUMBERED`."""

    async def start(self, client, authorizer):
        self.authorizer = authorizer
        await client.create_topic("t", partitions=1)
        identity = await client.transactional_producer("owner").init()
        self.connection, self.topic = await client._cluster.any_connection(), await client._cluster.topic("t")
        self.conditions = DirectConditions(
            producer_id=identity.producer_id, producer_epoch=identity.producer_epoch, expected_offset=0
        )
        self.conditions = replace(self.conditions, log_token=(await self.send()).direct.log_token)
        assert (await self.send(keys=(NUMBERED,))).error_code == ErrorCode.NONE
        self.conditions = replace(self.conditions, expected_offset=1)

    async def send(self, *, batch=None, name="owner", conditions=None, **changes):
        direct = replace(self.conditions, **changes)
        data = PartitionProduceData(records=batch or build_batch([RECORD]), conditions=conditions, direct=direct)
        return await exchange_produce(
            self.connection, self.topic, data, acks=-1, timeout_ms=10_000, at_least=9, transactional_id=name
        )


@pytest.fixture
async def owner():
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker:
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            found = Owner()
            await found.start(client, authorizer)
            yield found


async def test_invalid_append_is_rejected_and_writes_nothing(owner):
    invalid = ErrorCode.INVALID_REQUEST
    cases = [
        ({"expected_offset": -1}, invalid),
        ({"batch": build_batch([RECORD], compression=Compression.GZIP)}, invalid),
        (
            {"batch": build_batch([RECORD], producer_id=0, producer_epoch=0, base_sequence=0, is_transactional=True)},
            invalid,
        ),
        ({"conditions": ProduceConditions()}, invalid),
        ({"keys": (NUMBERED,) * (DIRECT_RECORDS_MAX + 1)}, invalid),
        ({"keys": (NUMBERED,)}, invalid),  # it would have to be renumbered
        ({"batch": b"short"}, ErrorCode.INVALID_RECORD),
        ({"name": None}, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        ({"name": "unknown"}, ErrorCode.INVALID_TXN_STATE),
        ({"producer_epoch": 7}, ErrorCode.INVALID_TXN_STATE),
        ({"expected_offset": -2}, ErrorCode.INVALID_UPDATE_VERSION),
        ({"log_token": 0}, ErrorCode.INVALID_UPDATE_VERSION),
    ]
    assert [ErrorCode((await owner.send(**given)).error_code) for given, _ in cases] == [code for _, code in cases]
    assert (await owner.send()).base_offset == 1


@pytest.mark.parametrize(
    ("resource", "code"),
    [
        (ResourceType.TOPIC, ErrorCode.TOPIC_AUTHORIZATION_FAILED),
        (ResourceType.TRANSACTIONAL_ID, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
    ],
)
async def test_append_needs_the_write_permission(owner, resource, code):
    owner.authorizer.deny(Operation.WRITE, resource)
    response = await owner.send()
    assert (response.error_code, response.direct) == (code, None)


@pytest.mark.parametrize(("ids_max", "code"), [(2, ErrorCode.INVALID_TXN_STATE), (3, ErrorCode.NONE)])
async def test_id_must_be_renewed_hourly_only_near_the_limit_on_ids(ids_max, code):
    with Broker(
        config={
            "in.memory": True,
            "transactional.ids.max": ids_max,
            "connections.max.idle.ms": 10**9,
            "log.retention.ms": -1,
        }
    ) as broker:
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            owner = Owner()
            await owner.start(client, None)
            broker.clock.advance_ms(3_600_000)

            assert (await owner.send()).error_code == code
