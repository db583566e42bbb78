"""Every step of the demo except Spark, on a small generated table, so that it needs no download."""

import io
import json
from pathlib import Path

import pytest

from demo import flights, preparation
from demo.flight_table import Flight
from demo.story import Story
from tests.peers import PROJECT

COUNT = 4_000


def generated_flight(number: int) -> Flight:
    delay = None if number % 11 == 0 else number % 90 - 30
    value = {"flight": number, "carrier": ("AA", "DL", "UA")[number % 3], "arr_delay": delay}
    return Flight(None if number % 50 == 0 else b"N%d" % (number % 97), json.dumps(value).encode())


@pytest.mark.quick
@pytest.mark.slow
@pytest.mark.xdist_group("demo")  # Groups start first. Otherwise this long test would be one of the last.
def test_demo_without_spark_survives_every_kill_and_prints_a_summary(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(PROJECT)  # the child processes import `demo` from here
    monkeypatch.setattr(preparation, "fetch_archive", lambda cache: cache)
    monkeypatch.setattr(preparation, "read_flights", lambda _, count: list(map(generated_flight, range(count))))
    out = io.StringIO()
    story = Story(out)

    results = flights.run_and_keep(story, keep=tmp_path / "kept", flight_count=COUNT, with_spark=False)
    story.end("DEMO OK")

    assert (results["records"], results["duplicates"], results["missing"]) == (COUNT, 0, 0)
    assert results["group_records"] == COUNT
    assert (results["worker_kills"], results["conflicts"]) == (3, 1)
    assert results["records_aborted"] >= 3
    assert results["restored_cut"] > 1
    assert COUNT // 2 <= results["wal_entries_replayed"] < COUNT
    assert results["journals"] == 97
    assert "delta_rows" not in results
    summary = out.getvalue().partition("\nSummary")[2].splitlines()
    assert "4,000 flights" in summary[1]
    assert f"serve --data-dir {tmp_path / 'kept'} --http-port" in summary[-4]
    assert (tmp_path / "kept" / f"topic={summary[-3].rpartition('/')[2]}-part=0").is_dir()
    assert summary[-1] == "DEMO OK"
