"""The statistics of a row, the saved results, and the published pages."""

from dataclasses import replace
from functools import partial
from xml.etree import ElementTree as ET

import pytest

from bench.harness.report import BEGIN, CHART, END, PAGE, SMOKE_RUN, TARGETS_PAGE, Caption, line, publish
from bench.harness.results import Result, Results, Series, results_path
from bench.harness.rows import Options, Row, Section
from tests.peers import PROJECT

MEASURED = Result(Series([100, 9_000, 600], [3, 1, 2]), Series([200, 300, 50], [40, 50, 60]), round_s=2)


def row(name, **more):
    return Row(name, f"<{name}>", "txn/s", partial(print), print, "Kafka", **more)


def captions(*names):
    return {name: Caption(f"Plain <{name}>", "a peer") for name in names}


@pytest.fixture
def project(tmp_path):
    (tmp_path / PAGE).parent.mkdir()
    (tmp_path / CHART).parent.mkdir(parents=True)
    (tmp_path / "README.md").write_text(f"before\n\n{BEGIN}\nold\n{END}\n\nafter\n")
    return tmp_path


def test_ratio_of_a_time_is_inverted_so_that_more_is_better():
    assert line(replace(row("a"), unit="ms"), MEASURED)[4:8] == ("600", "200", "0.33x", "0.03 to 2.00")


def test_ratio_follows_from_its_columns():
    assert line(row("a"), MEASURED)[4:] == ("600", "200", "3.00x", "0.50 to 30.0", "2.00 and 50.0", "3")


def test_row_without_a_peer_shows_the_range_of_its_own_figure():
    assert line(row("a"), Result(Series([2, 1, 4])))[4:] == ("2.00", "", "", "1.00 to 4.00", "", "3")


def test_pages_have_the_default_rows_and_name_those_without_figures(project):
    sections = [Section("Broker", [row("a"), row("fails")]), Section("Broker", [row("b"), row("skipped")])]
    sections.append(Section("Other", [row("optional", is_default=False)]))
    known = {"a": MEASURED, "b": MEASURED, "optional": MEASURED, "fails": Result(error="broken")}

    results = Results("commit 1234", "2 cores", "2026-01-02", False, known)

    publish(project, sections, captions("b", "fails"), results, bars=captions("a", "fails"))

    page, readme = (project / PAGE).read_text(), (project / "README.md").read_text()
    assert [each.split(" | ")[0] for each in page.splitlines() if each.startswith(("##", "| `"))] == [
        "## Broker",
        "| `a`",
        "| `b`",
    ]
    for fact in ("commit 1234", "2 cores", "timed for 2 s", "**Failed:** `fails`.", "**Not run:** `skipped`."):
        assert fact in page
    assert readme.startswith(f"before\n\n{BEGIN}\n\n| Work |")
    assert readme.endswith(f"--: |\n| Plain <b> | a peer | 600 a second | 200 a second | 3.00x |\n\n{END}\n\nafter\n")
    texts = list(ET.fromstring((project / CHART).read_text()).itertext())
    assert [text for text in texts if "<" in text or text == "3.00x"] == ["Plain <a>", "3.00x"]


def test_remeasured_row_is_published_beside_an_earlier_one_and_each_names_its_run(project):
    sections = [Section("Broker", [row("a"), row("b")])]
    unlevel = Result(Series([1]), Series([4]), remarks=("Not level.",))
    publish(project, sections, {}, Results("commit 1", "2 cores", "2026-01-02", False, {"a": unlevel, "b": unlevel}))

    publish(project, sections, captions("b"), Results("commit 2", "4 cores", "2026-01-03", False, {"a": MEASURED}))

    page, readme = (project / PAGE).read_text(), (project / "README.md").read_text()
    assert "**Run 1:** on 2026-01-02, commit 1. 2 cores." in page
    assert "**Run 2:** on 2026-01-03, commit 2. 4 cores." in page
    assert "| 3 | 2 |\n| `b` | <b> | Kafka | txn/s | 1.00 | 4.00 | 0.25x |  |  | 1 | 1 |\n\nNot level." in page
    assert "| Plain <b> | a peer | 1.00 a second | 4.00 a second | 0.25x |\n\nNot level." in readme


def test_headlines_of_two_runs_are_rejected_and_nothing_is_written(project):
    sections = [Section("Broker", [row("a"), row("b")])]
    publish(project, sections, captions("a", "b"), Results("commit 1", "", "", False, {"a": MEASURED, "b": MEASURED}))
    before = {path: path.read_bytes() for path in project.rglob("*.*")}

    with pytest.raises(ValueError, match="--only a b"):
        publish(project, sections, captions("a", "b"), Results("commit 2", "", "", False, {"a": MEASURED}))

    assert {path: path.read_bytes() for path in project.rglob("*.*")} == before


def test_rows_that_share_a_side_are_published_only_if_they_were_measured_together(project):
    shared = row("a")
    sections = [Section("Broker", [shared, replace(shared, name="b")])]
    publish(project, sections, {}, Results("commit 1", "", "", False, {"a": MEASURED, "b": MEASURED}))
    before = (project / PAGE).read_text()

    with pytest.raises(ValueError, match="--only a b"):
        publish(project, sections, {}, Results("commit 1", "", "", False, {"a": Result(Series([1]), Series([4]))}))

    assert before.count("| 600 |") == 2
    assert (project / PAGE).read_text() == before


def test_targets_are_published_beside_their_figures(project):
    (project / TARGETS_PAGE).write_text(f"{BEGIN}{END}")
    results = Results("", "", "", False, {"a": MEASURED})

    publish(project, [Section("Broker", [row("a")])], {}, results, targets={"a": "1,000 a second"})

    assert "| 1,000 a second | <a> | 600 txn/s |" in (project / TARGETS_PAGE).read_text()


@pytest.mark.parametrize(
    ("later", "results"), [(replace(row("a"), work="Other work"), {}), (row("a"), {"a": Result(error="broken")})]
)
def test_figure_is_withdrawn_when_its_row_changes_or_fails(project, later, results):
    publish(project, [Section("Broker", [row("a")])], captions("a"), Results("", "", "", False, {"a": MEASURED}))

    publish(
        project, [Section("Broker", [later])], captions("a"), Results("", "", "", False, results), bars=captions("a")
    )

    assert not any("3.00x" in (project / name).read_text() for name in (PAGE, CHART, "README.md"))


def test_smoke_run_is_marked_on_every_page(project):
    publish(project, [Section("Broker", [row("a")])], captions("a"), Results("", "", "", True, {"a": MEASURED}))

    assert all(SMOKE_RUN.strip("*") in (project / name).read_text() for name in (PAGE, CHART, "README.md"))


def test_readme_without_markers_is_rejected_and_left_unchanged(project):
    (project / "README.md").write_text("# Nothing\n")

    with pytest.raises(ValueError, match=r"README\.md"):
        publish(project, [], {}, Results("", "", "", False))

    assert (project / "README.md").read_text() == "# Nothing\n"


@pytest.mark.parametrize("page", ["README.md", TARGETS_PAGE])
def test_project_page_has_the_markers(page):
    assert END in (PROJECT / page).read_text().partition(BEGIN)[2]


def test_saved_results_load_unchanged(tmp_path):
    results = Results("commit", "machine", "date", False, {"a": MEASURED, "b": Result(error="broken")})

    results.save(tmp_path / "results" / "saved.json")

    assert Results.load(tmp_path / "results" / "saved.json", Options()) == results


def test_results_of_other_sizes_or_source_are_kept_apart(monkeypatch):
    usual = results_path(Options())

    assert results_path(Options(rounds=5)) == usual
    assert usual not in {results_path(Options(is_quick=True)), results_path(Options(records=10))}
    monkeypatch.setattr("bench.harness.results._source_changes", lambda: "+ a line")
    assert results_path(Options()) != usual


@pytest.mark.parametrize(
    ("source", "rates", "cells"),
    [
        ("commit 1", [5, 5], "| 2.50x | 2.50 to 2.50 |"),
        ("commit 1", [1, 1], "|  | 0.50 to 3.00 |"),
        ("commit 2", [1, 1], "| 0.50x | 0.50 to 0.50 |"),
    ],
    ids=["repeats", "does not repeat", "other source"],
)
def test_second_measurement_of_a_source_keeps_only_a_ratio_that_repeats(project, source, rates, cells):
    sections = [Section("Broker", [row("a")])]
    first, second = ({"a": Result(Series(ours), Series([2, 2]))} for ours in ([6, 6], rates))
    publish(project, sections, {}, Results("commit 1", "2 cores", "2026-01-02", False, first))

    publish(project, sections, {}, Results(source, "2 cores", "2026-01-03", False, second))

    assert cells in (project / PAGE).read_text()


@pytest.mark.parametrize(
    ("peer", "cells"), [(MEASURED.peer, "2.00 ms | 50.0 ms | 25.0x"), (None, "2.00 ms |  | ")], ids=["ratio", "stall"]
)
def test_headline_can_add_the_p99_of_its_rounds(project, peer, cells):
    results = Results("commit 1", "2 cores", "2026-01-02", False, {"a": Result(MEASURED.ours, peer)})

    publish(project, [Section("Broker", [row("a")])], {"a": Caption("Rate", "a peer", p99_work="P99")}, results)

    assert f"| P99 | a peer | {cells} |" in (project / "README.md").read_text()
