"""A large record, which a small compressed batch can hold, needs a small multiple of its size to be read."""

import base64
import gc
import tracemalloc

import pytest

from exactlog.client import NewRecord
from exactlog.core.codec.compression import Compression
from exactlog.http.limits import RECORD_BYTES_PER_READ_MAX
from tests.http.support import with_client

LARGE = RECORD_BYTES_PER_READ_MAX + 1


def write(broker, topic, record):
    with_client(
        broker.bootstrap_servers, lambda client: client.append(topic, 0, [record], compression=Compression.GZIP)
    )


@pytest.mark.parametrize(
    ("unit", "size", "is_text"),
    [
        (b"\0", LARGE, False),
        (b"\0", 100, True),
        (b"a\n\t", LARGE, True),
        (b"\x1b[1mone long line of a log", LARGE, True),
    ],
)
def test_only_large_binary_data_that_is_valid_utf8_is_read_as_base64(broker, http, topic, *, unit, size, is_text):
    value = unit * (size // len(unit) + 1)
    write(broker, topic, NewRecord(value, b"key"))

    (record,) = http.read(topic).json["records"]

    assert record["key"] == "key"
    is_right = record["value"] == (value.decode() if is_text else {"base64": base64.b64encode(value).decode()})
    assert is_right  # pytest would take long to print the difference


@pytest.mark.own_process
@pytest.mark.parametrize("page", ["", "/record?partition=0&offset=0"])
def test_console_page_does_not_keep_its_record_until_the_next_collection(broker, http, topic, page):
    write(broker, topic, NewRecord(b"x" * LARGE))
    http.get(f"/topics/{topic}{page}")
    gc.disable()
    tracemalloc.start()
    try:
        assert [http.get(f"/topics/{topic}{page}").status for _ in range(6)] == [200] * 6
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        gc.enable()

    assert kept_bytes < 5 * LARGE
