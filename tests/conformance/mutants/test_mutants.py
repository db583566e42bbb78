"""The checker detects every mutant, and reports nothing for the unmodified broker."""

import pytest

from exactlog.testing.faults import points
from tests.conformance.mutants import broken_partitions, broken_transactions
from tests.conformance.mutants.mutant_registry import MUTANTS
from tests.conformance.mutants.running import check_workload

BROKEN = (broken_partitions, broken_transactions)
"""Importing these modules registers their mutants."""

SEEDS = 6
TRANSACTION_POINTS = [point.name for point in points() if point.name.startswith("txn.")]

pytestmark = pytest.mark.slow


@pytest.fixture
def path(tmp_path):
    return tmp_path / "history.jsonl"


def misfits(caplog):
    """Return the logged TypeErrors, which show that a mutant's signature no longer matches the real function."""
    return [record for record in caplog.records if record.exc_info and isinstance(record.exc_info[1], TypeError)]


@pytest.mark.sample(8)
@pytest.mark.quick
@pytest.mark.parametrize("name", MUTANTS)
def test_checker_detects_the_mutant(name, path, monkeypatch, caplog):
    mutant = MUTANTS[name]
    hits = []
    mutant.breaks(monkeypatch, lambda: hits.append(name))

    seen = []
    for seed in range(SEEDS):
        hits.clear()
        report = check_workload(
            path,
            version=1 + seed % 2,
            seed=seed,
            rounds=8,
            lost_answers=0.1,
            patience=0.9,
            crashes=mutant.crashes,
            dies_at=mutant.dies_at,
            engine=mutant.engine,
        )
        kinds = {str(kind) for kind in report.kinds}
        assert not misfits(caplog), "the mutant no longer matches the function that it replaces"
        if not hits:
            assert not kinds, report
        elif kinds & mutant.kinds:
            return
        seen.append((len(hits), kinds))
    pytest.fail(f"not detected; fault hits and findings for each seed: {seen}")


@pytest.mark.sample(1)
@pytest.mark.quick
@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("crashes", [0, 2])
def test_unmodified_broker_passes_the_checker(version, crashes, path):
    report = check_workload(path, version=version, crashes=crashes, seed=1, rounds=10, copiers=2, lost_answers=0.08)

    assert report.is_clean, report


@pytest.mark.parametrize(("version", "point"), [(1 + n % 2, point) for n, point in enumerate(TRANSACTION_POINTS)])
def test_unmodified_broker_passes_the_checker_after_a_crash_in_a_transaction(version, point, path):
    report = check_workload(path, version=version, dies_at=point, seed=2, rounds=6, patience=1)

    assert report.is_clean, report


@pytest.mark.long
@pytest.mark.parametrize("at", [1, 2, 5, 9])
@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("point", TRANSACTION_POINTS)
def test_unmodified_broker_passes_the_checker_after_a_crash_at_any_point(version, point, at, path):
    report = check_workload(path, version=version, dies_at=point, at=at, seed=at, patience=1)

    assert report.is_clean, report


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100))
def test_unmodified_broker_passes_the_checker_for_many_seeds(seed, path):
    report = check_workload(path, version=1 + seed % 2, crashes=seed % 4, seed=seed, copiers=2, lost_answers=0.1)

    assert report.is_clean, report
