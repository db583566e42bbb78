"""The directories that the two erasure fixtures wrote still give their remaining records."""

import pytest

from exactlog.cli.main import main
from exactlog.journal import Erased, Journals
from exactlog.pipeline import read_arrow
from tests.compatibility.write_erasure_fixture import Paid
from tests.support.archives import ARCHIVES, released_archives, unpack


@pytest.mark.parametrize("archive", ["erasure_1.tar.gz", *released_archives("erasure")])
def test_erased_appends_and_a_revised_event_keep_their_meaning(tmp_path, archive):
    unpack(ARCHIVES / archive, tmp_path)

    with Journals.open_sync(f"embedded:{tmp_path / 'broker'}", events=[Paid]) as journals:
        found = [(each.key_id, each.record.event) for each in journals.subscribe("people", follow=False, erasures=True)]
        assert found == [("bob", Paid(250)), ("ann", Erased()), ("bob", Erased(1))]
        assert [(each.seq_nr, each.event_id) for each in journals["people", "bob"].read()] == [(2, "b")]
    assert main(["log", "verify", "--deep", str(tmp_path / "broker")]) == 0


def test_log_and_archive_keep_the_records_around_an_erased_key(tmp_path):
    unpack(ARCHIVES / "key_erasure_1.tar.gz", tmp_path)

    logs = [{"path": tmp_path / "history"}, {"path": tmp_path / "broker", "archives": False}]
    rows = [row for log in logs for row in read_arrow(**log, topics=["usage"]).read_all().to_pylist()]

    assert [(row["offset"], row["value"]) for row in rows] == [(1, b"address of bob"), (5, b"address of bob")]
    assert main(["log", "verify", "--deep", str(tmp_path / "broker")]) == 0
    assert main(["backup", "verify", str(tmp_path / "history")]) == 0
