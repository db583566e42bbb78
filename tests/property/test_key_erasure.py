"""An erasure by key that power cuts interrupt leaves the keys in no file, and changes no other record."""

import asyncio
from contextlib import suppress
from random import Random

import pytest

from exactlog.client import ClientSettings, IsolationLevel, NewRecord, TopicPartition, connect
from exactlog.core.codec.compression import Compression
from exactlog.core.model.errors import ExactlogError
from exactlog.core.record.batch_format import iter_headers
from exactlog.core.record.record_format import decode_records
from exactlog.storage.verify.findings import Severity
from exactlog.storage.verify.partition import verify_table
from exactlog.testing import FailingFilesystem
from tests.support.faulty_broker import FaultyBroker
from tests.support.key_erasures import key_erasure
from tests.support.wrong_clock import with_client

NAME = TopicPartition("usage", 0)
KEYS = [b"customer-ann", b"customer-bob", b"customer-cy" * 9, b"customer-dee", None]


async def write(client, chance):
    def records():
        keys = chance.choices(KEYS, k=chance.choice([1, 1, 3, 20]))
        times = [1_700_000_000_000 + chance.randrange(1_000) for _ in keys]
        return [
            NewRecord(chance.choice([None, b"of %r" % key]), key, (("for", key),), time)
            for key, time in zip(keys, times, strict=True)
        ]

    async with client.transactional_producer("shop") as producer:
        for _ in range(chance.randint(5, 25)):
            codec = chance.choice(list(Compression))
            if chance.random() < 0.5:
                await client.produce(NAME.topic, records(), compression=codec)
                continue
            await producer.begin()
            await producer.produce(NAME.topic, records(), compression=codec)
            await client.produce(NAME.topic, records())
            await producer.produce(NAME.topic, records(), compression=codec)
            await chance.choice([producer.commit, producer.abort])()
        await producer.begin()  # which waits for the last marker
        await producer.produce(NAME.topic, records())
        await producer.commit()
    if chance.random() < 0.3:
        await client.delete_records({NAME: 3})


async def read(client):
    """Return the records that each isolation level gives."""
    history = (await client.describe_histories([NAME]))[NAME]
    starts, ends = {NAME: history.start_offset}, {NAME: history.end_offset}
    return [
        [each.record async for each in client.consume(starts, ends=ends, isolation=isolation)]
        for isolation in IsolationLevel
    ]


def erase_until_the_power_fails(faulty, erasure, step):
    async def run():
        async with connect(faulty.broker.bootstrap_servers, ClientSettings(deadline_ms=300)) as client:
            await client.apply_key_erasure(NAME, erasure)

    faulty.files.crash_at(step)
    with suppress(ExactlogError):
        asyncio.run(run())


def stored_text(files, directory):
    """Return every file's bytes, with the segments' batches decompressed."""
    parts = []
    for path in (f"{directory}/{name}" for name in files.list_names(directory)):
        try:
            parts.append(content := files.read_file(path))
        except IsADirectoryError:
            parts.append(stored_text(files, path))
            continue
        if path.endswith(".log"):
            parts += [repr(list(decode_records(content, at))).encode() for at, _ in iter_headers(content)]
    return b"".join(parts)


@pytest.mark.both_engines
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 20))])
def test_repeated_erasure_leaves_no_byte_of_the_keys_and_all_other_records(seed):
    chance = Random(seed)
    erased = chance.sample(KEYS[:-1], chance.randint(1, 3))
    with FaultyBroker({"retention.ms": -1}) as faulty:
        broker, directory = faulty.broker, str(faulty.broker.data_dir)

        def cut_power():
            after = FailingFilesystem(faulty.files.after_power_cut(chance))
            broker.kill()
            faulty.files = after
            broker.start()

        broker.create_topic(NAME.topic, config={"segment.bytes": chance.choice([1_024, 2**20])})
        with_client(broker, lambda client: write(client, chance))
        broker.records(NAME.topic)  # waits for the markers
        before = with_client(broker, read)
        assert any(key in stored_text(faulty.files, directory) for key in erased)

        for _ in range(2):
            erase_until_the_power_fails(faulty, key_erasure(*erased), chance.randrange(chance.choice([15, 120])))
            cut_power()
        with_client(broker, lambda client: client.apply_key_erasure(NAME, key_erasure(*erased)))
        cut_power()

        assert [key for key in erased if key in stored_text(faulty.files, directory)] == []
        assert with_client(broker, read) == [[each for each in some if each.key not in erased] for some in before]
        broker.stop()
        report = verify_table(faulty.files, f"{directory}/topic=usage-part=0")
        assert [each for each in report.findings if each.severity is Severity.DAMAGE] == []
