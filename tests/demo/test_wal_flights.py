"""The WAL demo, run end to end as a subprocess."""

from pathlib import Path

import pytest

from tests.demo.running import run_demo

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("own_spark")]


def test_wal_demo_recovers_every_flight_and_cleans_flushed_tables(tmp_path: Path) -> None:
    told, shown = run_demo("demo.wal_flights", tmp_path)

    assert (shown["entries"], shown["tables"], shown["regions"]) == (336_776, 16, 4)
    assert 0 < shown["acknowledged_at_kill"] <= shown["recovered_entries"] < shown["entries"]
    assert 0 < shown["offsets_freed_at_first"] < shown["offsets_freed"]
    assert "third owner" in told  # printed only after the second owner was fenced
    assert list(tmp_path.iterdir()) == []
