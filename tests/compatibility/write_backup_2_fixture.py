"""Writes a backup of format 2: `python -m tests.compatibility.write_backup_2_fixture backup_2.tar.gz`.

It has compressed extents, a partition that is stored as changes, and a merged pack. `backup_2.tar.gz` must never be
regenerated.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from exactlog.storage.deltalog.merging import PackMerger
from exactlog.storage.fs.filesystem import OsFilesystem
from tests.backup.support import back_up_now, backed_up_broker
from tests.support.aged_tables import TOPIC, write_aged_directory


def write(folder):
    directory = write_aged_directory(folder / "data", 2_000)
    list(PackMerger(OsFilesystem(), str(directory)).steps(first_unpacked=8_000))  # early, to keep the archive small
    with backed_up_broker(folder / "data", folder / "backup") as broker:
        back_up_now(broker.bootstrap_servers)
        broker.produce(TOPIC, b"1999")
        back_up_now(broker.bootstrap_servers)
        broker.kill()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary, tarfile.open(sys.argv[1], "w:gz") as archive:
        write(Path(temporary))
        archive.add(Path(temporary, "backup"), "backup")
