import inspect
import re
import subprocess
import sys

import pytest

from exactlog.testing import check
from exactlog.testing.history import Recorder
from exactlog.testing.history_format import Begin, End, Send, SendOffsets, Sent
from tests.unit.testing.history_builder import Story, plain


def write(path, *events):
    with Recorder(path) as recorder:
        for event in events:
            (recorder.begin if isinstance(event, Begin) else recorder.outcome)(event)
    return path


def send(op, *values, **fields):
    return Send(op=op, worker="w", topic="t", partition=0, values=values, **fields)


def test_history_file_is_checked(tmp_path):
    path = write(tmp_path / "history.jsonl", *Story().send("x", at=0).log(start=0, end=0).events)

    report = check.history(path)

    assert [found.kind for found in report.findings] == [check.Kind.LOST_WRITE]
    assert not report.is_clean
    assert check.history(str(path)) == report


def test_allowed_kinds_are_not_reported(tmp_path):
    path = write(tmp_path / "history.jsonl", *Story().send("x", at=0).log(start=0, end=0).events)

    assert check.history(path, allow={check.Kind.LOST_WRITE}).is_clean


def test_report_shows_counts_and_the_first_findings():
    story = Story().log(*(plain(offset, f"v{offset}") for offset in range(30)))

    lines = str(story.report()).splitlines()
    assert lines[0] == "30 findings: 30 phantom-record"
    assert re.fullmatch(r"phantom-record: t-0@0: .*'v0'.*\(line 3\)", lines[1])
    assert re.findall(r"\d+", lines[-1]) == ["10"]
    assert re.fullmatch(r"\D+", str(Story().report()))


@pytest.mark.parametrize(
    ("events", "message"),
    [
        ([send(1, "x"), send(2, "x")], "line 3: 'x' .*line 2"),
        ([send(1, "x", transaction="a")], "line 2: transaction a .*not begun"),
        ([SendOffsets(op=1, worker="w", group="g", offsets=(), transaction="a")], "transaction a .*not begun"),
        ([End(op=1, worker="w", transaction="a", is_commit=True)], "transaction a .*not begun"),
        ([Begin(worker="w", transaction="a", transactional_id="i")] * 2, "line 3: transaction a .* in line 2"),
        ([send(1, "x", sources=(), transaction=None), Sent(op=2)], "op 2 .*no request"),
        ([send(1, "x", "y", sources=(("t", 0, 1),))], "2 values, 1 sources"),
    ],
)
def test_inconsistent_history_is_rejected(tmp_path, events, message):
    with pytest.raises(check.HistoryError, match=message):
        check.history(write(tmp_path / "history.jsonl", *events))


def test_every_finding_kind_is_documented():
    source = inspect.getsource(check.Kind)

    assert [kind for kind in check.Kind if f'= "{kind}"\n    """' not in source] == []


def test_checker_is_imported_lazily():
    program = "import exactlog.testing, sys; print('exactlog.testing.check' in sys.modules)"

    shown = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    assert shown.stdout.strip() == "False"
