"""Writes an archive, which is a backup of format 3: `python -m tests.compatibility.write_archive_fixture FILE`.

Its range starts and ends inside a batch, and has an aborted transaction. `backup_3.tar.gz` must never be regenerated.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from exactlog.cli.main import main
from exactlog.testing import Broker
from tests.backup.support import producer_of
from tests.support.raw_client import RawClient
from tests.support.raw_transactions import ABORT


def write(folder):
    with Broker() as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic("usage", partitions=2)
        producer = producer_of(raw, "meter")
        producer.produce((topic, 0, b"trimmed", b"first"))
        producer.end()
        producer.produce((topic, 0, b"aborted"))
        producer.end(ABORT)
        producer.produce((topic, 0, b"second", b"kept"))
        producer.end()
        trim = ["-b", broker.bootstrap_servers, "topic", "trim", "usage", "-p", "0", "--yes"]
        assert main([*trim, "--to", "1"]) == 0
        assert main([*trim, "--to", "6", "--archive", str(folder)]) == 0


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary, tarfile.open(sys.argv[1], "w:gz") as archive:
        write(Path(temporary, "archive"))
        archive.add(Path(temporary, "archive"), "archive")
