"""Two histories of one data directory never share an owner epoch."""

import shutil
import time
from contextlib import closing

from exactlog.core.log.positions import FORK_STEP_MIN
from exactlog.storage.catalog.catalog import CATALOG_NAME, Catalog


def start(directory):
    with closing(Catalog(str(directory / CATALOG_NAME))) as catalog:
        return catalog.advance_owner_epoch()


def test_copy_starts_far_ahead_and_then_counts_on(tmp_path):
    (tmp_path / "data").mkdir()
    assert start(tmp_path / "data") == 0
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    assert [start(tmp_path / "data") for _ in range(2)] == [1, 2]

    forked = start(tmp_path / "copy")

    assert FORK_STEP_MIN <= forked < 2**31
    assert start(tmp_path / "copy") == forked + 1


def test_snapshot_that_is_rolled_back_later_gets_a_higher_epoch(tmp_path, monkeypatch):
    def start_after(seconds):
        monkeypatch.setattr(time, "time_ns", lambda: (now + seconds) * 10**9)
        monkeypatch.setattr(time, "time", lambda: now + seconds)
        return start(tmp_path)

    now = int(time.time())
    start(tmp_path)
    snapshot = (tmp_path / CATALOG_NAME).read_bytes()
    lost = start_after(3_600)
    (tmp_path / CATALOG_NAME).write_bytes(snapshot)

    assert start_after(7_200) == lost + 3_600


def test_clock_beyond_the_range_of_epochs_is_ignored(tmp_path, monkeypatch):
    start(tmp_path)
    monkeypatch.setattr(time, "time", lambda: 2**33)

    with closing(Catalog(str(tmp_path / CATALOG_NAME))) as catalog:
        catalog.begin_new_history(after_epoch=int(catalog.get("owner_epoch")), may_lack_data=False)
        assert FORK_STEP_MIN <= catalog.advance_owner_epoch() < 2_000
