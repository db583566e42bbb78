"""The benchmarked systems, and the choice of the interpreter that runs exactlog."""

import sys
from pathlib import Path

import pytest

from bench.report import describe_machine
from bench.systems import EXACTLOG_NONE, KAFKA, run_by


def test_alternative_interpreter_applies_to_exactlog_but_not_to_kafka() -> None:
    other = Path(sys.executable).resolve()  # the virtual environment's base interpreter, without its packages

    kafka, exactlog = run_by(other, [KAFKA, EXACTLOG_NONE])

    assert kafka is KAFKA
    with exactlog.start() as server:
        assert Path(f"/proc/{server.pid}/exe").resolve() == other
        assert server.start_ms > 0


def test_interpreter_of_another_python_version_is_rejected(tmp_path: Path) -> None:
    program = tmp_path / "python"
    program.write_text("#!/bin/sh\necho 2 7\n")
    program.chmod(0o755)

    with pytest.raises(ValueError, match=r"Python 2\.7"):
        run_by(program, [EXACTLOG_NONE])


def test_machine_description_names_the_interpreter_that_ran_exactlog() -> None:
    assert describe_machine(Path(sys.executable))["Python"] == sys.version
