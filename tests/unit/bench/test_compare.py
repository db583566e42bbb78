"""The runner of `make bench`: medians, aims, failing rows and the page."""

from contextlib import nullcontext
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from bench import compare
from bench.compare import CHART, QUICK, ROWS, Result, measure_all, write_page
from bench.report import END, Table
from bench.rows import Goal, Row, Sides


def row_of(name: str, ours: list[float], peer: list[float], goal: Goal = Goal.RATIO_AT_LEAST) -> Row:
    return Row(name, f"<{name}>", "peer", "MB", 2, lambda _: nullcontext(Sides(ours.pop, peer.pop)), goal)


def test_failing_row_does_not_lose_the_medians_of_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.sync", lambda: None)
    rows = [row_of("a", [1, 90, 6], [2, 3, 50]), row_of("fails", [1], [1]), row_of("b", [1, 1, 1], [4, 4, 4])]

    assert measure_all(rows, QUICK, runs=3) == [Result(rows[0], 6, 3), Result(rows[2], 1, 4)]


@pytest.mark.parametrize(
    ("goal", "cells"),
    [
        (Goal.RATIO_AT_LEAST, ["1.50x", "2x", "no"]),
        (Goal.RATIO_AT_MOST, ["1.50x", "at most 2x", "yes"]),
        (Goal.OURS_AT_MOST, ["1.50x", "at most 2 MB", "no"]),
    ],
)
def test_result_is_checked_against_its_kind_of_aim(goal: Goal, cells: list[str]) -> None:
    assert Result(row_of("a", [], [], goal), 3, 2).cells()[-3:] == cells


def test_page_keeps_the_rows_that_were_not_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compare, "describe_machine", dict)
    page = tmp_path / "page.md"
    page.write_text(f"{Table.COMPARISON.begin}\n{END}\n")
    (tmp_path / CHART).parent.mkdir()
    rows = [row_of("a", [], []), row_of("b", [], [])]

    write_page(page, rows, [Result(rows[0], 1, 1), Result(rows[1], 3_000, 1_000)], runs=3)
    write_page(page, rows, [Result(rows[0], 1, 4)], runs=3)

    assert [line for line in page.read_text().splitlines() if line.startswith("| <")] == [
        "| <a> | peer | MB | 1 | 4 | 0.25x | 2x | no |",
        "| <b> | peer | MB | 3,000 | 1,000 | 3.00x | 2x | yes |",
    ]
    assert {"<a>", "0.25x", "<b>", "3.00x"} <= set(ET.fromstring((tmp_path / CHART).read_text()).itertext())


def test_rows_have_distinct_names_and_labels() -> None:
    assert len({row.name for row in ROWS}) == len({row.work for row in ROWS}) == len(ROWS)
