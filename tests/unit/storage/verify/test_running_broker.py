"""Verification beside a broker that keeps publishing and packing versions."""

import itertools

import pytest

from exactlog.storage.verify.data_directory import verify_partition
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.partitions import DIRECTORY, ROOT, DataDirectory, batch_of


@pytest.mark.parametrize(("is_journaled", "reads_per_version"), [(True, 12), (False, 1)], ids=["journal", "files"])
def test_packing_during_verification_neither_stops_it_nor_causes_findings(caplog, is_journaled, reads_per_version):
    with DataDirectory(is_journaled=is_journaled, versions_keep=2, checkpoint_interval=3) as disk:
        partition, reads = disk.make(), itertools.count(1)

        def add_version():
            disk.commit(partition, batch_of(b"a"))
            disk.publish(partition)

        def write_meanwhile(operation):
            if operation.path.endswith(".log") and next(reads) % reads_per_version == 0:
                add_version()

        for _ in range(48):
            add_version()
        busy = CountingFilesystem(disk.filesystem)
        busy.before = write_meanwhile

        (table,) = verify_partition(busy, ROOT, DIRECTORY.rpartition("/")[2]).tables

        assert partition.table.version >= 60, "at least one range was packed meanwhile"
        assert table.version >= 48
        assert [finding for finding in table.findings if finding.is_damage] == []
        assert caplog.messages == []
