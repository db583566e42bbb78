"""Fixed seeds of the exports. `make simulate` searches new ones."""

import pytest

from exactlog.pipeline.export.delta.target import DeltaTarget
from exactlog.pipeline.export.run import driver
from exactlog.pipeline.export.state import ExportState
from tests.simulation.exports import backlogs
from tests.simulation.exports.search import run_backlogs, run_faults
from tests.simulation.exports.workload import KINDS
from tests.simulation.running import simulate

pytestmark = pytest.mark.slow


def test_fixed_seeds_pass():
    simulate("exports", "--seed", 0, "--seeds", 3 * len(KINDS))


def test_search_fails_if_rows_and_progress_have_separate_commits(monkeypatch):
    commit = DeltaTarget.commit

    def commit_rows_first(target, files, reached, *, before):
        commit(target, files, ExportState(), before=before)
        commit(target, [], reached, before=before)

    def search_appends_to_delta():
        for number in range(20):
            run_faults(number * len(KINDS))

    monkeypatch.setattr(DeltaTarget, "commit", commit_rows_first)

    with pytest.raises(AssertionError, match="rows are lost, doubled or wrong"):
        search_appends_to_delta()


def test_search_fails_if_a_mirror_takes_one_partition_after_another(monkeypatch):
    def search_mirrors_in_delta():
        for number in range(20):
            run_backlogs(number * len(backlogs.KINDS))

    monkeypatch.setattr(driver, "stages_by_time", lambda _, slices, **__: ([piece] for piece in slices))

    with pytest.raises(AssertionError, match=r"out of order|marked a row|reports a difference"):
        search_mirrors_in_delta()
