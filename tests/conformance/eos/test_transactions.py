"""The guarantees of `transaction`, with real clients and real brokers."""

import asyncio

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.eos import AbortableError, FatalError, FencedError, RebalancedError, transaction
from exactlog.errors import ConfigError
from tests.conformance.eos.client_adapters import ALL, PATIENCE_S

pytestmark = pytest.mark.xdist_group("kafka")

NOTHING = [-1001, -1001]


@pytest.mark.sample(1)
async def test_records_of_several_topics_and_offsets_commit_together(shop):
    audit = shop.judge.create_topic(f"{shop.name}-audit", partitions=2)
    producer, consumer = await shop.producer(), await shop.consumer()

    async with transaction(producer, consumer) as txn:
        await shop.work(txn, consumer)
        await txn.send(audit, b"first", partition=0)
        await txn.send(audit, b"second", partition=1)

    assert shop.sent() == ALL
    assert shop.judge.values(audit, partitions=2) == [b"first", b"second"]
    assert shop.committed() == [3, 3]


@pytest.mark.sample(1)
async def test_error_in_the_block_aborts_and_rewinds(shop):
    producer, consumer = await shop.producer(), await shop.consumer()
    mistake = ValueError("a mistake")
    read = []

    async def fail():
        async with transaction(producer, consumer) as txn:
            read.extend(await shop.work(txn, consumer))
            raise mistake

    with pytest.raises(ValueError, match="a mistake") as caught:
        await fail()
    async with transaction(producer, consumer) as txn:
        again = await shop.work(txn, consumer)

    assert caught.value is mistake
    assert sorted(again) == sorted(read)
    assert shop.sent() == ALL
    assert shop.sent("read_uncommitted") == sorted(ALL + ALL)


async def test_abort_right_after_a_commit_rewinds_to_that_commit(shop):
    producer, consumer = await shop.producer(), await shop.consumer()
    read = []

    async def fail():
        async with transaction(producer, consumer):
            raise ZeroDivisionError

    for _ in range(3):
        async with transaction(producer, consumer) as txn:
            read += await shop.face.read(consumer, 2)
            shop.use_offsets(txn, read)
        with pytest.raises(ZeroDivisionError):
            await fail()

    assert sorted(record.value for record in read) == ALL
    assert shop.committed() == [3, 3]


async def test_abort_without_committed_offsets_rewinds_by_the_reset_policy(shop):
    producer, consumer = await shop.producer(), await shop.consumer()

    async def fail():
        async with transaction(producer, consumer):
            await shop.face.read(consumer, 6)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await fail()

    assert shop.committed() == NOTHING
    assert len(await shop.face.read(consumer, 6)) == 6


@pytest.mark.sample(1)
async def test_client_crash_before_the_commit_loses_and_duplicates_no_record(shop):
    crashed_consumer = await shop.consumer()
    crashed = await transaction(await shop.producer(), crashed_consumer).__aenter__()
    await shop.work(crashed, crashed_consumer)
    await shop.face.leave(crashed_consumer)

    producer, consumer = await shop.producer(), await shop.consumer()
    async with transaction(producer, consumer) as txn:
        await shop.work(txn, consumer)

    assert shop.sent() == ALL
    assert shop.sent("read_uncommitted") == sorted(ALL + ALL)
    assert shop.committed() == [3, 3]


@pytest.mark.sample(1)
async def test_fenced_producer_raises_fenced_error_and_commits_nothing(shop):
    zombie, consumer = await shop.producer(), await shop.consumer()
    heirs = []

    async def be_taken_over():
        async with transaction(zombie, consumer) as txn:
            await shop.work(txn, consumer)
            heirs.append(await shop.producer())

    async def go_on():
        async with transaction(zombie, consumer) as txn:
            await txn.send(shop.invoices, b"of the zombie")

    with pytest.raises(FencedError) as caught:
        await be_taken_over()
    with pytest.raises(FencedError):
        await go_on()
    async with transaction(heirs[0]) as txn:
        await txn.send(shop.invoices, b"of the heir")

    assert caught.value.kafka_error in {ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH}
    assert not caught.value.retryable
    assert shop.sent() == [b"of the heir"]
    assert shop.committed() == NOTHING


async def test_fenced_error_takes_precedence_over_the_error_of_the_block(shop):
    zombie = await shop.producer()

    async def fail():
        async with transaction(zombie) as txn:
            await txn.send(shop.invoices, b"of the zombie")
            await txn._client.deliver(timeout_s=PATIENCE_S)
            await shop.producer()
            raise ZeroDivisionError

    with pytest.raises(FencedError) as caught:
        await fail()

    assert "ZeroDivisionError" in caught.value.__notes__[-1]


@pytest.mark.sample(1)
async def test_rebalance_during_the_block_aborts_the_transaction(shop):
    producer, consumer = await shop.producer(), await shop.consumer()
    joining = []

    async def share():
        async with transaction(producer, consumer) as txn:
            await shop.work(txn, consumer)
            joining.append(asyncio.ensure_future(shop.consumer()))
            while len(shop.face.partitions(consumer)) != 1:
                await shop.face.take_part(consumer)

    with pytest.raises(RebalancedError) as caught:
        await share()
    others_producer, other = await shop.producer("-2"), await joining[0]
    for writer, reader in ((producer, consumer), (others_producer, other)):
        async with transaction(writer, reader) as txn:
            await shop.work(txn, reader, count=3)

    assert caught.value.retryable
    assert shop.sent() == ALL
    assert shop.committed() == [3, 3]


@pytest.mark.sample(1)
async def test_removed_member_cannot_commit(shop, expel):
    producer, consumer = await shop.producer(), await shop.consumer()

    async def be_expelled():
        async with transaction(producer, consumer) as txn:
            await shop.work(txn, consumer)
            expel(shop.name, shop.face.member_id(consumer))

    with pytest.raises(RebalancedError):
        await be_expelled()

    assert shop.sent() == []
    assert shop.committed() == NOTHING


@pytest.mark.sample(1)
async def test_run_repeats_the_work_after_a_rebalance(shop, expel):
    producer, consumer = await shop.producer(), await shop.consumer()
    attempts = []

    async def work(txn):
        attempts.append(await shop.work(txn, consumer))
        if len(attempts) == 1:
            expel(shop.name, shop.face.member_id(consumer))
        return "done"

    result = await transaction(producer, consumer, retries=10).run(work)

    assert result == "done"
    assert len(attempts) >= 2
    assert shop.sent() == ALL
    assert shop.committed() == [3, 3]


async def test_block_without_offsets_for_new_input_aborts_and_rewinds(shop):
    producer, consumer = await shop.producer(), await shop.consumer()
    first, *_ = await shop.face.read(consumer, 6)

    with pytest.raises(ConfigError, match="not told which records"):
        async with transaction(producer, consumer) as txn:
            await txn.send(shop.invoices, first.value)

    assert (shop.sent(), shop.committed()) == ([], NOTHING)
    assert len(await shop.face.read(consumer, 6)) == 6


async def test_block_without_offsets_rejects_output_that_bypassed_its_send(shop):
    producer, consumer = await shop.producer(), await shop.consumer()
    first, *_ = await shop.face.read(consumer, 6)

    with pytest.raises(ConfigError, match="not told which records"):
        async with transaction(producer, consumer):
            await shop.face.write(producer, shop.invoices, first.value)

    assert (shop.sent(), shop.committed()) == ([], NOTHING)
    assert len(await shop.face.read(consumer, 6)) == 6


@pytest.mark.parametrize("later", [[], [b"a", b"b", b"c", b"d"]], ids=["idle", "new input"])
async def test_block_without_offsets_passes_after_a_marker_and_takes_no_later_record(shop, later):
    producer, consumer = await shop.producer(), await shop.consumer()
    async with transaction(producer) as txn:
        await txn.send(shop.orders, b"last", partition=0)
    async with transaction(producer, consumer) as txn:
        await shop.work(txn, consumer, count=7)
    client = txn._client
    async with asyncio.timeout(PATIENCE_S):
        while client.read_positions()[shop.orders, 0] < 5:  # the marker is at offset 4
            assert await client.poll(timeout_s=PATIENCE_S) is None
            await asyncio.sleep(0.01)
    shop.judge.fill(shop.orders, later, partitions=2)

    for _ in range(2):
        async with transaction(producer, consumer):
            pass

    assert shop.committed() == [4, 3]
    assert sorted(record.value for record in await shop.face.read(consumer, len(later))) == later


async def test_block_without_offsets_commits_its_output_if_the_consumer_has_read_nothing_new(shop):
    producer, consumer = await shop.producer(), await shop.consumer()
    async with transaction(producer, consumer) as txn:
        await txn.send(shop.invoices, b"before")
    async with transaction(producer, consumer) as txn:
        await shop.work(txn, consumer, count=4)
    committed = shop.committed()

    async with transaction(producer, consumer) as txn:
        await txn.send(shop.invoices, b"after")

    assert {b"before", b"after"} < set(shop.sent())
    assert shop.committed() == committed


async def test_explicit_offsets_are_committed_as_given(shop):
    producer, consumer = await shop.producer(), await shop.consumer()

    async with transaction(producer, consumer) as txn:
        for record in await shop.face.read(consumer, 6):
            if record.offset < 2:
                txn.use_offsets({(shop.orders, record.partition): record.offset + 1})
    async with transaction(producer, consumer) as txn:
        txn.use_offsets({})

    assert shop.committed() == [2, 2]


async def test_offsets_of_unassigned_partitions_are_rejected(shop):
    producer, consumer = await shop.producer(), await shop.consumer()

    async def commit_others():
        async with transaction(producer, consumer) as txn:
            txn.use_offsets({(shop.invoices, 0): 1})

    with pytest.raises(RebalancedError, match=shop.invoices):
        await commit_others()

    assert shop.judge.committed(shop.name, shop.invoices) == [-1001]


@pytest.mark.sample(1)
async def test_undeliverable_record_aborts_the_whole_transaction(shop):
    small = shop.judge.create_topic(f"{shop.name}-small", max_message_bytes=1_000)
    producer = await shop.producer()

    async def send_too_much():
        async with transaction(producer) as txn:
            await txn.send(small, b"fits")
            await txn.send(small, bytes(5_000))

    with pytest.raises((AbortableError, FatalError)) as caught:
        await send_too_much()
    async with transaction(await shop.producer()) as txn:
        await txn.send(small, b"next")

    assert caught.value.kafka_error is ErrorCode.MESSAGE_TOO_LARGE
    assert not caught.value.retryable
    assert small in str(caught.value)
    assert isinstance(caught.value, AbortableError) or "correct the cause" in caught.value.hint
    assert shop.judge.values(small) == [b"next"]


@pytest.mark.sample(1)
async def test_cancellation_aborts_and_rewinds(shop):
    producer, consumer = await shop.producer(), await shop.consumer()
    has_sent = asyncio.Event()

    async def work():
        async with transaction(producer, consumer) as txn:
            await shop.work(txn, consumer)
            has_sent.set()
            await asyncio.Event().wait()

    task = asyncio.ensure_future(work())
    await has_sent.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task

    assert shop.sent() == []
    assert len(await shop.face.read(consumer, 6)) == 6


@pytest.mark.slow
async def test_timed_out_transaction_is_not_committed(shop, let_time_pass):
    producer = await shop.producer(timeout_ms=5_000)

    async def be_late():
        async with transaction(producer) as txn:
            await txn.send(shop.invoices, b"late")
            await txn._client.deliver(timeout_s=PATIENCE_S)
            let_time_pass(20_000)
            await asyncio.to_thread(shop.sent)  # returns once the coordinator has aborted the transaction

    with pytest.raises((FencedError, AbortableError)):
        await be_late()

    assert shop.sent() == []
