"""`--quiet` also applies to log lines."""

import logging

from exactlog.cli.settings import Settings


def test_quiet_logs_errors_but_no_warnings(monkeypatch, capsys):
    root = logging.RootLogger(logging.WARNING)
    with monkeypatch.context() as patch:
        patch.setattr(logging, "root", root)
        Settings(quiet=True).start_logging()
    root.warning("hidden")
    root.error("shown")

    assert [line.split()[-1] for line in capsys.readouterr().err.splitlines()] == ["shown"]
