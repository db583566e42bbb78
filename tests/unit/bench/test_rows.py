"""The list of rows, its aliases in the Makefile, and the statistics that rows share."""

import re
import signal

import pytest

from bench.harness.rows import p99
from bench.harness.runner import select


def test_p99_of_a_single_sample_is_that_sample():
    assert p99([3.0]) == 3.0


def test_p99_of_many_samples_is_near_the_largest():
    assert p99([float(n) for n in range(101)]) == 99.0


@pytest.mark.slow
def test_every_row_can_be_selected_alone_and_every_headline_is_published():
    from bench.catalog import ROWS, TARGETS
    from bench.highlights import BARS, HEADLINES

    assert [row.name for row in ROWS if select(ROWS, [row.name]) != [row]] == []
    assert {*HEADLINES, *TARGETS} <= {row.name for row in ROWS if row.is_default}
    assert set(BARS) <= {row.name for row in ROWS if row.is_default and row.is_rate}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rates", "expected"),
    [([9] * 5, False), ([1, 2, 3, 4, 5, 6], False), ([1, 9, 9, 9, 9, 30, 9], True), ([9, 9, 9, 1, 12, 12], False)],
)
def test_rate_is_level_when_the_median_of_three_runs_stops_rising(rates, expected):
    from bench.rows.broker import is_level

    assert is_level(rates) is expected


@pytest.mark.slow
def test_failed_row_sets_the_exit_code_and_is_repeated_alone(tmp_path, monkeypatch, capsys):
    from bench import __main__ as program
    from bench.rows import wal

    monkeypatch.setattr("bench.harness.results.FOLDER", tmp_path)
    monkeypatch.setattr("signal.default_int_handler", signal.getsignal(signal.SIGTERM))
    monkeypatch.setattr("gc.freeze", lambda: None)
    monkeypatch.setattr("os.sync", lambda: None)
    words = ["--quick", "--missing", "--only", "wal-write", "wal-replay"]
    with monkeypatch.context() as broken:
        broken.setattr(wal, "TABLES", 0)
        assert program.main(words) == 1
    assert "wal-replay failed: ZeroDivisionError" in capsys.readouterr().out

    assert program.main(words) == 0

    output = capsys.readouterr()
    assert re.findall(r"^(wal-\w+) .*\dx", output.out, re.MULTILINE) == ["wal-write", "wal-replay"]
    assert "wal-write" not in output.err
