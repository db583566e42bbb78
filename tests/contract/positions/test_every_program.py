"""Every program that promises exactly once, after 8 and after 400 idle days.

During that time, the program pauses, its broker is off, or a partition is quiet.
"""

import pytest

from tests.contract.positions.idle_time import (
    COLUMNS,
    EXPIRY,
    program_pauses,
    program_pauses_while_all_is_kept,
    program_pauses_with_unread_input,
    running_scene,
)
from tests.contract.positions.programs import PROGRAMS

pytestmark = [pytest.mark.slow, pytest.mark.quick]


@pytest.mark.parametrize(("column", "days"), COLUMNS)
def test_program_gives_each_value_once_or_reports_the_loss(tmp_path, column, days):
    with running_scene(PROGRAMS, tmp_path) as scene:
        column(scene, days)


def test_program_loses_no_unread_input_under_the_default_settings(tmp_path):
    with running_scene(PROGRAMS, tmp_path, config={}) as scene:
        program_pauses_while_all_is_kept(scene, 400)


def test_contract_fails_if_transactional_offsets_expire(tmp_path):
    programs = {"http-worker": PROGRAMS["http-worker"]}
    with (
        running_scene(programs, tmp_path, EXPIRY | {"offsets.retention.keep.transactional": False}) as scene,
        pytest.raises(AssertionError, match="'first-0', 'first-0'"),
    ):
        program_pauses(scene, 8)


def test_contract_fails_if_the_processor_skips_deleted_input(tmp_path, monkeypatch):
    monkeypatch.setattr("exactlog.eos.processing.positions.starts.check_position", lambda *_, **__: None)
    with (
        running_scene({"processor": PROGRAMS["processor"]}, tmp_path) as scene,
        pytest.raises(AssertionError, match="'last-1']}"),
    ):
        program_pauses_with_unread_input(scene, 8)
