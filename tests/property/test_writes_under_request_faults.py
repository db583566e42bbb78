"""The client, the WAL and the event journal against a broker that fails requests before or after applying them.

Every acknowledged write is stored once, and every write that was reported as failed is absent. The seed fixes the
sequence of faults. Deadlines are real time, so a slow machine only adds timeouts, which the property must survive too.
"""

import random
from contextlib import contextmanager, suppress

import pytest

from exactlog.client import ClientSettings, NewRecord, OutcomeUnknownError, connect
from exactlog.core.model.errors import ExactlogError
from exactlog.journal import Journals
from exactlog.testing import Broker, ErrorCode
from exactlog.wal import Wal
from tests.support.patience import impatient
from tests.support.write_ledger import WriteLedger, committed_values

pytestmark = pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 2, 3))])

WRITE_COUNT = 24
_LEADER = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.REQUEST_TIMED_OUT)
_COORDINATOR = (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.UNKNOWN_SERVER_ERROR)
AFTER_APPLYING = {
    "Produce": (*_LEADER, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND, ErrorCode.UNKNOWN_SERVER_ERROR),
    "EndTxn": _COORDINATOR,
    "InitProducerId": _COORDINATOR,
    "FindCoordinator": _COORDINATOR,
    "Fetch": _LEADER,
    "ListOffsets": _LEADER,
    "DeleteRecords": _LEADER,
    "Metadata": (ErrorCode.LEADER_NOT_AVAILABLE,),
    "ApiVersions": (ErrorCode.UNKNOWN_SERVER_ERROR,),
}
"""Codes that Kafka can return whether or not it has applied the request."""
ONLY_BEFORE_APPLYING = {
    "Produce": (ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.TOPIC_AUTHORIZATION_FAILED),
    "EndTxn": (ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
}


class Chaos:
    """A broker, and a seeded source of faults for it."""

    def __init__(self, broker, seed):
        self.url = f"kafka://{broker.bootstrap_servers}"
        self.settings = ClientSettings(backoff_ms=2, backoff_ms_max=20, fetch_wait_ms_max=20)
        self.random = random.Random(seed)
        self._faults = broker.faults

    @contextmanager
    def faults(self, *main_apis):
        """Fail one request of a main API, often fail its retries too, and fail some other API."""
        api = self.random.choice(main_apis)
        self._inject(api, times=1)
        if self.random.random() < 0.6:
            self._inject(api, times=self.random.choice((1, 10_000)))
        self._inject(self.random.choice(list(AFTER_APPLYING)), times=self.random.choice((1, 2, 10_000)))
        try:
            with impatient(self.settings, deadline_ms=80):
                yield
        finally:
            self._faults.clear()

    def _inject(self, api, *, times):
        action = self.random.choice(("fail", "fail_after", "fail_after", "drop", "drop_response"))
        codes = AFTER_APPLYING[api] + (ONLY_BEFORE_APPLYING.get(api, ()) if action == "fail" else ())
        code = [self.random.choice(codes)] if action.startswith("fail") else []
        getattr(self._faults, action)(api, *code, times=times)

    async def run(self, write, *main_apis):
        """Alternate writes under faults with writes to the healthy broker, which must succeed."""
        ledger = WriteLedger()
        for number in range(WRITE_COUNT):
            await write(f"healthy {number}")
            ledger.acknowledged.append(f"healthy {number}")
            with self.faults(*main_apis), ledger.writing(f"faulty {number}"):
                await write(f"faulty {number}")
        await write("last")
        ledger.acknowledged.append("last")
        assert ledger.unknown, "no fault left an outcome unknown"
        return ledger


@pytest.fixture
def chaos(seed):
    with Broker() as broker:
        broker.create_topic("orders")
        yield Chaos(broker, seed)


@pytest.fixture(params=["transaction", pytest.param("direct", marks=pytest.mark.slow)])
def commit_api(request):
    """The API whose request commits a write of the libraries."""
    if request.param == "direct":
        return "Produce"
    request.getfixturevalue("transactions_only")
    return "EndTxn"


async def test_produce_and_append_store_what_they_report(chaos):
    async with connect(chaos.url, chaos.settings) as client:

        async def write(value):
            records = [NewRecord(value.encode())]
            match chaos.random.randrange(4):
                case 0:
                    await client.append("orders", 0, records)
                case 1:
                    await client.append("orders", 0, records, txn_id=value)
                case _:
                    await client.produce("orders", records)

        ledger = await chaos.run(write, "Produce")

        ledger.check([value.decode() for value in await committed_values(client, "orders")])


async def test_transactional_producer_stores_what_it_reports(chaos):
    async with connect(chaos.url, chaos.settings) as client:
        producer = client.transactional_producer("writer")

        async def write(value):
            if value.startswith("faulty"):
                await producer.begin()
            else:
                await producer.init()  # completes or aborts the previous transaction
                await producer.begin()
            await producer.produce("orders", [NewRecord(value.encode())])
            with suppress(OutcomeUnknownError):
                return await producer.commit()
            return await producer.commit()

        ledger = await chaos.run(write, "Produce", "EndTxn", "EndTxn")

        ledger.check([value.decode() for value in await committed_values(client, "orders")])


async def test_wal_stores_what_it_reports(chaos, commit_api):
    sequences = {}
    async with Wal.open(chaos.url, settings=chaos.settings) as wal:
        region = await wal.open_region(1, create=True)

        async def write(value):
            if chaos.random.random() < 0.2:
                with suppress(ExactlogError):  # a failed snapshot must not affect the entries
                    await region.write_snapshot()
            sequences[value] = await region.write(3, [value.encode()])

        ledger = await chaos.run(write, "Produce", commit_api, commit_api)

        async with Wal.open(chaos.url) as recovered:
            entries = [entry async for entry in (await recovered.open_region(1)).scan()]
    ledger.check([entry.payload.decode() for entry in entries])
    assert [entry.sequence for entry in entries] == list(range(1, len(entries) + 1))
    assert sequences.items() <= {entry.payload.decode(): entry.sequence for entry in entries}.items()


async def test_event_journal_stores_what_it_reports(chaos, commit_api):
    async with Journals.open(chaos.url, client_settings=chaos.settings) as journals:
        journal = journals["orders", "order-1"]

        async def write(value):
            if chaos.random.random() < 0.6:
                await journal.append([{"value": value}])
            else:
                async with journals.transaction() as transaction:
                    transaction.append(journal, [{"value": value}])

        ledger = await chaos.run(write, "Produce", "Produce", commit_api, "Fetch")

    async with Journals.open(chaos.url) as journals:
        ledger.check([record.event["value"] async for record in journals["orders", "order-1"].read()])
