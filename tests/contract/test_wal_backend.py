"""The contract that every WAL backend meets for a region."""

import pytest

from exactlog.core.model.errors import ExactlogError, NotFoundError, OffsetOutOfRangeError
from exactlog.core.wal.region_topics import TOPIC_CONFIGS
from exactlog.wal.ports import WriterFencedError
from tests.contract.wal_backends import BACKENDS, backend_of, new_namespace

pytestmark = pytest.mark.xdist_group("kafka")


@pytest.fixture(params=BACKENDS)
async def backend(request, tmp_path):
    async with backend_of(request.param, tmp_path, request) as found:
        yield found


@pytest.fixture
async def topic(backend):
    name = f"{new_namespace()}_data_1"
    await backend.create_topic(name, TOPIC_CONFIGS)
    return name


@pytest.fixture
async def writer(backend, topic):
    return await backend.writer(f"writer of {topic}")


async def values(backend, topic, start=None, end=None):
    bounds = await backend.bounds(topic)
    start = bounds.start if start is None else start
    return [record.value async for record in backend.read(topic, start, bounds.end if end is None else end)]


async def test_created_topic_is_listed_with_its_settings(backend, topic):
    assert topic in await backend.list_topics()
    configs = await backend.topic_configs(topic)
    assert {name: configs[name] for name in TOPIC_CONFIGS} == TOPIC_CONFIGS


async def test_creating_an_existing_topic_changes_nothing(backend, topic, writer):
    await writer.append(topic, [(b"k", b"v")])

    await backend.create_topic(topic, {"retention.ms": "1000"})

    assert await values(backend, topic) == [b"v"]
    assert (await backend.topic_configs(topic))["retention.ms"] == "-1"


async def test_missing_topic_is_not_found(backend):
    with pytest.raises(NotFoundError):
        await backend.topic_configs("nowhere")


async def test_new_topic_is_empty(backend, topic):
    bounds = await backend.bounds(topic)

    assert (bounds.start, bounds.stable_end, bounds.end) == (0, 0, 0)
    assert await values(backend, topic) == []


async def test_append_returns_the_offsets_of_its_records(backend, topic, writer):
    first = await writer.append(topic, [(b"a", b"1"), (b"b", b"2")])
    second = await writer.append(topic, [(b"c", b"3")])
    bounds = await backend.bounds(topic)

    records = [record async for record in backend.read(topic, 0, max(bounds.end, second[-1] + 1))]

    assert [record.offset for record in records] == [*first, *second]
    assert [(record.key, record.value) for record in records] == [(b"a", b"1"), (b"b", b"2"), (b"c", b"3")]
    assert first == [0, 1]
    assert second[0] >= 2


async def test_read_returns_the_half_open_offset_range(backend, topic, writer):
    offsets = await writer.append(topic, [(b"k", bytes([number])) for number in range(5)])

    assert await values(backend, topic, offsets[1], offsets[3]) == [b"\x01", b"\x02"]
    assert await values(backend, topic, offsets[3], offsets[3]) == []


async def test_appended_record_is_readable_immediately(backend, topic, writer):
    for number in range(20):
        (offset,) = await writer.append(topic, [(b"k", str(number).encode())])

        assert await values(backend, topic, offset, offset + 1) == [str(number).encode()]


async def test_large_append_is_stored_completely(backend, topic, writer):
    offsets = await writer.append(topic, [(b"k", bytes(1_000))] * 3_000)

    assert offsets == list(range(3_000))
    assert len(await values(backend, topic, end=3_000)) == 3_000


async def test_deleted_records_cannot_be_read(backend, topic, writer):
    offsets = await writer.append(topic, [(b"k", bytes([number])) for number in range(5)])

    await backend.delete_before(topic, offsets[3])

    assert (await backend.bounds(topic)).start == offsets[3]
    assert await values(backend, topic, end=offsets[-1] + 1) == [b"\x03", b"\x04"]
    with pytest.raises(OffsetOutOfRangeError) as rejected:
        await values(backend, topic, 0)
    assert rejected.value.oldest == offsets[3]


async def test_deletion_never_moves_the_log_start_back(backend, topic, writer):
    offsets = await writer.append(topic, [(b"k", bytes([number])) for number in range(5)])
    await backend.delete_before(topic, offsets[3])

    await backend.delete_before(topic, offsets[1])

    assert (await backend.bounds(topic)).start == offsets[3]


async def test_offsets_continue_after_all_records_are_deleted(backend, topic, writer):
    offsets = await writer.append(topic, [(b"k", b"1"), (b"k", b"2")])
    await backend.delete_before(topic, offsets[-1] + 1)
    assert await values(backend, topic) == []

    (behind,) = await writer.append(topic, [(b"k", b"3")])

    assert behind > offsets[-1]
    assert await values(backend, topic, end=behind + 1) == [b"3"]


async def test_new_writer_with_the_same_id_fences_the_old_one(backend, topic, writer):
    await writer.append(topic, [(b"k", b"first")])
    other = await backend.writer(f"writer of {topic}")

    with pytest.raises(WriterFencedError):
        await writer.append(topic, [(b"k", b"late")])
    with pytest.raises(WriterFencedError):
        await writer.append(topic, [(b"k", b"later")])

    (last,) = await other.append(topic, [(b"k", b"second")])
    assert await values(backend, topic, end=last + 1) == [b"first", b"second"]
    await writer.close()


async def test_writers_with_different_ids_do_not_fence_each_other(backend, topic, writer):
    other = await backend.writer(f"another writer of {topic}")

    await other.append(topic, [(b"k", b"1")])
    (last,) = await writer.append(topic, [(b"k", b"2")])

    assert await values(backend, topic, end=last + 1) == [b"1", b"2"]


async def test_rejected_append_writes_nothing_and_leaves_the_writer_usable(backend, topic, writer):
    with pytest.raises(ExactlogError):
        await writer.append("no name / of a topic", [(b"k", b"1")])

    (last,) = await writer.append(topic, [(b"k", b"2")])

    assert await values(backend, topic, end=last + 1) == [b"2"]
