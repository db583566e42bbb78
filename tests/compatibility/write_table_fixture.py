"""Writes a table of format 2 into an archive: `python -m tests.compatibility.write_table_fixture table_2.tar.gz`.

It has a compressed pack, compressed checkpoints and a rewritten last segment. `table_2.tar.gz` must never be
regenerated.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.testing import Broker
from tests.support.transactions import BrokerWriter
from tests.support.waiting import wait_until

RECORDS = 1_030
KEYS = 3
SETTINGS = {
    "commit.engine": "files",
    "delta.checkpoint.interval": 505,
    "delta.checkpoint.min.interval.ms": 0,
    "delta.versions.keep": 10,
    "delta.versions.retention.ms": -1,
}


def write(directory):
    """Give each record its own version and its own producer, so that the pack and the checkpoints are large."""
    with Broker(directory, config=SETTINGS) as broker:
        config = {"cleanup.policy": "compact", "max.compaction.lag.ms": 3_600_000}
        broker.create_topic("state", config=config)
        writer = BrokerWriter(broker, "state")
        for number in range(RECORDS):
            record = NewRecord(b"%d" % number, b"%d" % (number % KEYS), timestamp_ms=broker.clock.now_ms())
            writer.append(build_batch([record], producer_id=number, producer_epoch=0, base_sequence=0))
        broker.clock.advance_ms(3_601_000)
        wait_until(lambda: broker.metrics()["exactlog_compaction_passes_total"])
        broker.clock.advance_ms(61_000)
        wait_until(lambda: not (directory / "topic=state-part=0" / f"{0:020d}.log").exists())


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, tarfile.open(sys.argv[1], "w:gz") as archive:
        write(Path(folder))
        Path(folder, "lock").unlink()
        archive.add(folder, "broker")
