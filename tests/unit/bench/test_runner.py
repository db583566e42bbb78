"""The selection of rows, their alternating rounds, and failures."""

import signal
from types import SimpleNamespace

import pytest

from bench.harness.published import summarize
from bench.harness.results import Series
from bench.harness.rows import BEST, LAG, LONGEST_WAIT, P99, VALUE, Options, Row, Section
from bench.harness.runner import measure, select


@pytest.fixture(autouse=True)
def without_syncs(monkeypatch):
    monkeypatch.setattr("os.sync", lambda: None)


def side(*values, calls=None, name=""):
    """Return a side that reports these values in turn, and fails when it has no more."""

    def prepare(_session):
        left = list(values)

        def run(_seconds):
            if calls is not None:
                calls.append(name)
            return {VALUE: left.pop(0), P99: 7}

        return run

    return prepare


def results_of(*rows, **options):
    return {row.name: result for row, result in measure([Section("All", rows)], rows, Options(**options))}


def test_rows_with_a_common_side_share_rounds_whose_order_reverses():
    calls = []
    ours, first, second = (side(1, 2, 3, calls=calls, name=name) for name in "oab")

    results = results_of(Row("a", "", "", ours, first), Row("b", "", "", ours, second))

    assert "".join(calls) == "oabbaooab"
    assert results["a"].ours == results["b"].ours == Series([1, 2, 3], [7, 7, 7])


def test_rate_of_short_work_is_the_median_of_the_passes_that_fill_the_round(monkeypatch):
    calls = []
    monkeypatch.setattr("bench.harness.runner.time", SimpleNamespace(monotonic=lambda: len(calls)))

    results = results_of(Row("a", "", "rows/s", side(1, 9, 2, 100, calls=calls)), rounds=1, seconds=3)

    assert results["a"].ours.values == [2]


def test_peer_that_reports_its_best_rate_is_compared_by_it_except_in_its_latency():
    def peer(_session):
        rounds = iter([{VALUE: 10, BEST: 40, P99: 1}, {VALUE: 50, BEST: 50, P99: 2}, {VALUE: 20, BEST: 50, P99: 9}])
        return lambda _seconds: next(rounds)

    ours = side(50, 100, 200)
    rows = Row("rate", "", "txn/s", ours, peer), Row("latency", "", "ms", ours, peer, figures=(P99, P99))

    rate, latency = map(summarize, rows, results_of(*rows, seconds=0).values(), strict=True)

    assert (rate.ours, rate.peer, rate.ratio, rate.spread) == (100, 50, 2, (1, 4))
    assert latency.peer == 2


def test_transactions_are_timed_for_fifteen_seconds():
    def length(_session):
        return lambda seconds: {VALUE: seconds}

    assert results_of(Row("txn-commit", "", "ms", length), rounds=1)["txn-commit"].ours.values == [15]
    assert results_of(Row("other", "", "ms", length), rounds=1)["other"].ours.values == [3]


@pytest.mark.parametrize(
    ("figures", "trouble"), [({LONGEST_WAIT: 5_052}, "stalled for 5.1 s"), ({LAG: 1_059}, "fell behind by 1.1 s")]
)
def test_stall_or_overload_of_either_side_in_one_round_leaves_no_ratio(figures, trouble):
    def troubled(_session):
        rounds = [{}, figures, {}]
        return lambda _seconds: {VALUE: 1} | rounds.pop()

    def steady(_session):
        return lambda _seconds: {VALUE: 2, LONGEST_WAIT: 300, LAG: 30}

    results = results_of(
        Row("a", "", "", steady, troubled), Row("b", "", "", troubled, steady), Row("c", "", "", steady, steady)
    )

    assert [(each.ours.values[0], each.peer, each.remarks) for each in results.values()] == [
        (2, None, (f"In `a`, the peer {trouble}, so the row has no ratio.",)),
        (1, None, (f"In `b`, exactlog {trouble}, so the row has no ratio.",)),
        (2, Series([2, 2, 2]), ()),
    ]


def test_failing_side_fails_only_its_own_rows():
    ours = side(1, 2, 3)
    rows = Row("fails", "", "", ours, side(1)), Row("shares", "", "", ours, side(4, 4, 4))

    results = results_of(*rows, Row("later", "", "", side(5, 6, 7)), Row("idle", "", "", side(1, 1, 1), side(1, 0, 1)))

    assert results["fails"].error.startswith("IndexError")
    assert results["shares"].peer.values == [4, 4, 4]
    assert results["later"].ours.values == [5, 6, 7]
    assert "zero" in results["idle"].error


def test_side_that_times_out_fails_and_its_servers_are_stopped_before_the_next_row():
    events = []

    def hanging(session):
        session.callback(events.append, "stopped")
        signal.raise_signal(signal.SIGALRM)

    results = results_of(
        Row("hangs", "", "", hanging), Row("next", "", "", side(1, calls=events, name="run")), rounds=1
    )

    assert "no result after" in results["hangs"].error
    assert events == ["stopped", "run"]


def test_peer_is_not_started_without_peers():
    (result,) = results_of(Row("a", "", "", side(1), pytest.fail), rounds=1, has_peers=False).values()

    assert (result.ours.values, result.peer) == ([1], None)


def test_text_selects_optional_rows_only_if_it_matches_no_default_row():
    kill, freeze = Row("cluster-kill", "", "", side()), Row("cluster-freeze", "", "", side(), is_default=False)

    assert select([kill, freeze], ["cluster"]) == [kill]
    assert select([kill, freeze], ["freeze", "kill"]) == [kill, freeze]
    with pytest.raises(ValueError, match=r"'frezee'.*cluster-freeze"):
        select([kill, freeze], ["kill", "frezee"])
