"""A copied record keeps its timestamp, and fits the target even if it needs a high compression level."""

import random

import pyarrow as pa
import pytest

from exactlog.core.codec.compression import Compression, compress
from exactlog.pipeline.schema import CODEC
from exactlog.pipeline.write.task_writer import commit_task
from exactlog.pipeline.write.write_options import WriteOptions
from exactlog.testing import Broker
from tests.support.written_topics import committed_in, committed_values


def test_record_that_is_too_large_at_the_usual_level_is_compressed_harder():
    large = b" ".join(random.Random(1).choices([b"tea", b"cups", b"saucer", b"spoon"], k=20_000))
    limit = len(compress(Compression.LZ4, large)) - 100
    codecs = pa.array([Compression.NONE, Compression.LZ4], pa.int32())
    with Broker(config={"in.memory": True}) as broker:
        broker.create_topic("t", config={"max.message.bytes": limit})
        options = WriteOptions(bootstrap=broker.bootstrap_servers, topic="t")

        commit_task(options, "copy", [pa.record_batch({"value": [b"a", large], CODEC.name: codecs})], spread_from=0)

        assert committed_values(broker.bootstrap_servers, "t") == [b"a", large]


@pytest.mark.parametrize(("given", "stored"), [([None], [-1]), ([None, 5, -1, -7, None], [-1, 5, -1, -7, -1])])
def test_copied_record_keeps_a_missing_or_negative_timestamp(given, stored):
    count = len(given)
    rows = {"value": [b"a"] * count, "timestamp": pa.array(given, pa.timestamp("ms")), CODEC.name: [0] * count}
    with Broker(config={"in.memory": True}) as broker:
        options = WriteOptions(bootstrap=broker.bootstrap_servers, topic="t")

        commit_task(options, "copy", [pa.record_batch(rows)], spread_from=0)

        assert [each.record.timestamp_ms for each in committed_in(broker.bootstrap_servers, "t")[0]] == stored
