"""Formatting of benchmark results as tables."""

import re
from pathlib import Path

import pytest

from bench.report import END, Measurements, Table, cell, markdown_table, text_table, update_page
from bench.systems import ALL_SYSTEMS, EXACTLOG_COMMIT, EXACTLOG_NONE, KAFKA


def some_measurements() -> Measurements:
    measurements = Measurements()
    for number in (100, 300, 200):
        measurements.add("records/s", KAFKA, number)
    measurements.add("records/s", EXACTLOG_NONE, 500)
    measurements.add("start embedded, ms", EXACTLOG_COMMIT, 80)
    return measurements


def test_table_shows_medians_and_the_ratio_to_the_peer() -> None:
    assert markdown_table(some_measurements(), [KAFKA, EXACTLOG_NONE, EXACTLOG_COMMIT]).splitlines() == [
        "|  | Apache Kafka 4.4.0 | exactlog, commit | exactlog, none |",
        "| --- | ---: | ---: | ---: |",
        "| records/s | 200 |  | 500 (2.50x) |",
        "| start embedded, ms |  | 80.0 |  |",
    ]


def test_value_below_one_is_shown_with_a_decimal() -> None:
    assert cell(0.4, 0.8) == "0.4 (0.50x)"


def test_table_without_the_peer_has_no_ratios() -> None:
    measurements = Measurements()
    measurements.add("records/s", EXACTLOG_NONE, 1500)

    assert text_table(measurements, [EXACTLOG_NONE]).splitlines() == [
        "           exactlog, none",
        "records/s           1,500",
    ]


def test_update_page_replaces_only_the_text_between_its_markers(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"# Before\n\n{Table.LOG.begin}\nold\n{END}\n\nafter\n")

    update_page(page, some_measurements(), ALL_SYSTEMS, table=Table.LOG, machine={"memory": "24 GB"}, repetitions=3)

    text = page.read_text()
    assert text.startswith(f"# Before\n\n{Table.LOG.begin}\n")
    assert text.endswith(f"{END}\n\nafter\n")
    assert re.search(r"\b3\b.*memory 24 GB", text)
    assert "old" not in text


def test_page_without_markers_is_rejected_and_left_unchanged(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# Nothing\n")

    with pytest.raises(ValueError, match=r"page\.md"):
        update_page(page, some_measurements(), ALL_SYSTEMS, table=Table.LOG, machine={}, repetitions=1)

    assert page.read_text() == "# Nothing\n"
