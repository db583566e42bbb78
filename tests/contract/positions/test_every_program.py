"""Every program that promises exactly once, after 8 and after 400 idle days."""

import pytest

from tests.contract.positions.idle_time import COLUMNS, program_pauses, running_scene
from tests.contract.positions.programs import PROGRAMS

pytestmark = [pytest.mark.slow, pytest.mark.quick]


@pytest.mark.parametrize(("column", "days"), COLUMNS)
def test_program_gives_each_value_once_or_reports_the_loss(tmp_path, column, days):
    with running_scene(PROGRAMS, tmp_path) as scene:
        column(scene, days)


def test_contract_fails_if_transactional_offsets_expire(tmp_path):
    programs = {"http-worker": PROGRAMS["http-worker"]}
    with (
        running_scene(programs, tmp_path, {"offsets.retention.keep.transactional": False}) as scene,
        pytest.raises(AssertionError, match="'first-0', 'first-0'"),
    ):
        program_pauses(scene, 8)
