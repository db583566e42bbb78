"""The table of asyncio handles. Each row opens one, writes numbers through it, and reads them back without it."""

from contextlib import aclosing, asynccontextmanager

from aiokafka import AIOKafkaProducer

from exactlog.client import ClientSettings, NewRecord, connect
from exactlog.client.groups import MemberSettings
from exactlog.eos import transaction
from exactlog.journal import Journals
from exactlog.testing import AsyncBroker
from exactlog.wal import Wal
from tests.contract.interruptions import blocking_handles as blocking


class AsyncHandle(blocking.Handle):
    """A row of the table. Inside `async with opened()`, it has `await write(number)`. Afterwards it has `stored()`.

    Attributes:
        is_shared: whether several tasks may write at the same time.
        is_one_commit: whether `write` is a single commit, so that a timeout must say that it may have succeeded.
        is_ours: whether its connections are exactlog's, and not those of a client library or a thread of its own.
        has_one_owner: whether a second process that writes fences the first.
    """

    is_shared = True
    is_one_commit = True
    is_ours = True
    has_one_owner = False

    def stored(self):
        return self._committed(self.name)


class Produces(AsyncHandle):
    @asynccontextmanager
    async def opened(self):
        async with connect(self.url, ClientSettings(fetch_wait_ms_max=20)) as self.client:
            await self.client.partition_count(self.name)
            yield

    async def write(self, number):
        await self.client.produce(self.name, [NewRecord(b"%d" % number)])


class ConditionalAppends(Produces):
    """The client cannot repeat such an append, so it would fail if another task's timeout closed its connection."""

    async def write(self, number):
        await self.client.append(self.name, 0, [NewRecord(b"%d" % number)])


class ClientBlocks(Produces):
    is_shared = False
    has_one_owner = True

    @asynccontextmanager
    async def opened(self):
        async with super().opened(), self.client.transactional_producer(self.name) as self.producer:
            yield

    async def write(self, number):
        async with self.producer.transaction():
            await self.producer.produce(self.name, [NewRecord(b"%d" % number)])


class GroupMember(Produces):
    """A write ends when the member has received its number."""

    is_shared = False
    is_one_commit = False
    received = ()

    @asynccontextmanager
    async def opened(self):
        settings = MemberSettings(commit_interval_ms=1, session_timeout_ms=6000, heartbeat_interval_ms=500)
        async with super().opened(), self.client.join_group(self.name, self.name, settings=settings) as self.member:
            yield

    async def write(self, number):
        await super().write(number)
        async with aclosing(self.member.records()) as records:
            async for found in records:
                self.received += (int(found.record.value),)
                if self.received[-1] == number:
                    self.member.done()
                    return
        raise AssertionError("records() has ended, although the member has no end offsets")

    def stored(self):
        """The member has received a prefix of the log, because a cancelled write can land after the last one."""
        stored = super().stored()
        assert list(self.received) == stored[: len(self.received)]
        return stored


class WalWrites(AsyncHandle):
    has_one_owner = True
    stored = blocking.WalWrites.stored

    @asynccontextmanager
    async def opened(self):
        async with Wal.open(self.url, namespace=self.name) as wal:
            self.region = await wal.open_region(1, create=True)
            yield

    async def write(self, number):
        await self.region.write(1, [b"%d" % number])


class EmbeddedWal(WalWrites):
    is_embedded = True


class JournalAppends(AsyncHandle):
    stored = blocking.JournalAppends.stored

    def _options(self):
        return {}

    @asynccontextmanager
    async def opened(self):
        async with Journals.open(self.url, **self._options()) as self.journals:
            self.journal = self.journals[self.name, "one"]
            yield

    async def write(self, number):
        await self.journal.append([number])


class EmbeddedJournal(JournalAppends):
    is_embedded = True


class JournalUpdates(JournalAppends):
    def _options(self):
        return {"store": f"sqlite:///{self.folder}/store.db"}

    async def write(self, number):
        await self.journal.update(int, lambda count, _: count + 1, lambda _: [number], snapshot_every=1)


class ReplicatedJournal(JournalUpdates):
    is_embedded = True

    def _options(self):
        return super()._options() | {"replicate": [self.name]}


class JournalDirectCommits(JournalAppends):
    async def write(self, number):
        async with self.journals.transaction() as block:
            block.append(self.journal, [number])


class JournalTransactions(JournalAppends):
    async def write(self, number):
        async with self.journals.transaction() as block:
            block.append(self.journal, [number])
            block.append(self.journals[f"{self.name}-other", "one"], [number])

    def stored(self):
        numbers = super().stored()
        with Journals.open_sync(self.url) as journals:
            assert [record.event for record in journals[f"{self.name}-other", "one"].read()] == numbers
        return numbers


class Subscription(JournalAppends):
    is_shared = False
    is_one_commit = False

    async def write(self, number):
        appended = await self.journal.append([number])
        events = self.journals.subscribe(self.name, appended.offset, follow=False)
        assert number in [each.record.event async for each in events]


class Projection(JournalAppends):
    is_shared = False
    is_one_commit = False
    stored = blocking.Projection.stored

    @asynccontextmanager
    async def opened(self):
        self._query("CREATE TABLE IF NOT EXISTS numbers (number)")
        async with super().opened():
            database = f"sqlite:///{self.folder}/view.db"
            self.projection = self.journals.projection(self.name, self.name, self._handle, database=database)
            yield

    async def write(self, number):
        await super().write(number)
        await self.projection.run(follow=False)

    async def _handle(self, event, db):
        db.execute("INSERT INTO numbers VALUES (?)", [event.record.event])


class ConfluentBlocks(AsyncHandle):
    is_ours = False

    @asynccontextmanager
    async def opened(self):
        blocking.Block.open(self)
        yield

    async def write(self, number):
        async with transaction(self.producer) as txn:
            await txn.send(self.name, b"%d" % number)


class AiokafkaBlocks(ConfluentBlocks):
    @asynccontextmanager
    async def opened(self):
        options = {"transactional_id": self.name, "retry_backoff_ms": 1}
        async with AIOKafkaProducer(bootstrap_servers=self.address, **options) as self.producer:
            yield


class AsyncProcessor(AsyncHandle, blocking.SqlProcessor):
    is_shared = False
    is_one_commit = False
    is_ours = False
    stored = blocking.SqlProcessor.stored

    @asynccontextmanager
    async def opened(self):
        self.open()
        yield

    async def write(self, number):
        self.producer.produce(self.name, str(number))
        assert self.producer.flush(60) == 0
        await self.handle.run_async(follow=False)

    async def _handle(self, record, transaction):
        super()._handle(record, transaction)


class BrokerForTests(AsyncHandle):
    is_embedded = True
    is_one_commit = False
    is_ours = False
    stored = blocking.BrokerForTests.stored

    @asynccontextmanager
    async def opened(self):
        async with AsyncBroker(self.data_dir) as self.broker:
            yield

    async def write(self, number):
        await self.broker.produce("numbers", number)


ASYNC_HANDLES = {
    "client": Produces,
    "client-append": ConditionalAppends,
    "client-block": ClientBlocks,
    "group-member": GroupMember,
    "wal": WalWrites,
    "wal-embedded": EmbeddedWal,
    "journal": JournalAppends,
    "journal-embedded": EmbeddedJournal,
    "journal-update": JournalUpdates,
    "journal-replicated": ReplicatedJournal,
    "journal-direct": JournalDirectCommits,
    "journal-transaction": JournalTransactions,
    "subscription": Subscription,
    "projection": Projection,
    "block-confluent": ConfluentBlocks,
    "block-aiokafka": AiokafkaBlocks,
    "processor": AsyncProcessor,
    "broker": BrokerForTests,
}
OUR_HANDLES = [name for name, row in ASYNC_HANDLES.items() if row.is_ours]
