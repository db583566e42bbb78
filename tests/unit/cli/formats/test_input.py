import asyncio
import io
import os

import pytest

from exactlog.core.text import decoding
from exactlog.inputs import reader as input_module
from exactlog.inputs.reader import InputOptions, InputReader


async def read_line_chunks(stream):
    async for items in InputReader(stream, InputOptions("raw")).chunks():
        yield [line for _, line in items]


async def all_lines(stream):
    return [line async for chunk in read_line_chunks(stream) for line in chunk]


@pytest.mark.parametrize(
    ("content", "lines"),
    [(b"", []), (b"a", [b"a"]), (b"a\n", [b"a"]), (b"\n", [b""]), (b"a\r\n\nb", [b"a\r", b"", b"b"])],
)
async def test_lines_exclude_their_newline(content, lines):
    assert await all_lines(io.BytesIO(content)) == lines


async def test_lines_longer_than_a_chunk_are_reassembled(monkeypatch):
    monkeypatch.setattr(input_module, "CHUNK_BYTES", 3)

    assert await all_lines(io.BytesIO(b"abcdefgh\nij\nk")) == [b"abcdefgh", b"ij", b"k"]


async def test_overlong_line_is_rejected_before_it_fills_memory(monkeypatch):
    monkeypatch.setattr(input_module, "CHUNK_BYTES", 3)
    monkeypatch.setattr(decoding, "ITEM_LENGTH_MAX", 10)

    with pytest.raises(decoding.InputError, match="10 bytes"):
        await all_lines(io.BytesIO(b"x" * 100))


async def test_file_is_read_to_its_end(tmp_path):
    path = tmp_path / "lines"
    path.write_bytes(b"a\nb\n")

    with path.open("rb") as stream:
        assert await all_lines(stream) == [b"a", b"b"]


async def test_lines_from_a_pipe_are_yielded_as_they_arrive():
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as stream:
        chunks = read_line_chunks(stream)
        os.write(writing, b"a\nb\nc")
        assert await anext(chunks) == [b"a", b"b"]

        waiting = asyncio.ensure_future(anext(chunks))
        await asyncio.sleep(0)
        assert not waiting.done()
        os.write(writing, b"d\n")
        assert await waiting == [b"cd"]
        os.close(writing)
        with pytest.raises(StopAsyncIteration):
            await anext(chunks)


async def test_pipe_read_can_be_cancelled():
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as stream:
        waiting = asyncio.ensure_future(anext(read_line_chunks(stream)))
        await asyncio.sleep(0)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        assert not asyncio.get_running_loop().remove_reader(reading)
    os.close(writing)


async def test_null_device_has_no_lines():
    with os.fdopen(os.open(os.devnull, os.O_RDONLY), "rb") as stream:
        assert await all_lines(stream) == []


async def test_regular_file_is_read_where_the_poller_never_reports_it(tmp_path, monkeypatch):
    """The kqueue poller of macOS accepts a regular file but does not report its end."""
    path = tmp_path / "lines"
    path.write_bytes(b"a\nb\n")
    monkeypatch.setattr(asyncio.get_running_loop(), "add_reader", lambda *_: None)

    with path.open("rb") as stream:
        assert await asyncio.wait_for(all_lines(stream), 20) == [b"a", b"b"]
