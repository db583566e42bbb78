"""The archive that `write_archive_fixture.py` wrote is still read and verified."""

from exactlog.backup import verify_backup
from exactlog.backup.archive_location import ArchiveLocation
from exactlog.backup.location import open_store
from exactlog.pipeline import read_arrow
from tests.support.archives import ARCHIVES, unpack


def test_archive_of_format_3_has_only_the_committed_records_of_its_range(tmp_path):
    unpack(ARCHIVES / "backup_3.tar.gz", tmp_path)
    archive = tmp_path / "archive"

    rows = read_arrow(path=archive).read_all().to_pylist()

    assert [(row["offset"], row["value"]) for row in rows] == [(1, b"first"), (5, b"second")]
    assert verify_backup(archive).records == 2
    assert ArchiveLocation(open_store(archive)).parts()[0].plan.ends == {("usage", 0): 6, ("usage", 1): 0}
    assert next((archive / "cuts").iterdir()).read_bytes()[5] == 3
