"""Writes a backup of format 1 into an archive: `python -m tests.compatibility.write_backup_fixture backup_1.tar.gz`.

Its last cut has an open transaction, a group's offset and an unpublished tail. `backup_1.tar.gz` must never be
regenerated.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from exactlog.storage.group_commit import publisher
from tests.backup.support import back_up_now, backed_up_broker, producer_of
from tests.support.raw_client import RawClient, batch_of
from tests.support.watching import wait_published


def write(folder):
    settings = {"delta_checkpoint_interval": 2, "delta_checkpoint_min_interval_ms": 0}
    with backed_up_broker(folder / "data", folder / "backup", **settings) as broker, RawClient(broker.port) as raw:
        back_up_now(broker.bootstrap_servers)
        topic = raw.create_topic("orders", retention_ms=-1)
        for value in (b"1", b"2", b"3"):
            raw.produce(topic, batch_of(value))
            wait_published(broker)
        back_up_now(broker.bootstrap_servers)
        unfinished, finished = producer_of(raw, "unfinished"), producer_of(raw, "finished")
        publisher.PUBLICATION_DELAY_MS = 3_600_000
        unfinished.produce((topic, 0, b"open"))
        finished.produce((topic, 0, b"committed"))
        finished.commit_offsets("group", topic, 2)
        finished.end()
        back_up_now(broker.bootstrap_servers)
        broker.kill()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary, tarfile.open(sys.argv[1], "w:gz") as archive:
        write(Path(temporary))
        archive.add(Path(temporary, "backup"), "backup")
