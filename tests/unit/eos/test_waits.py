"""The log of a processor's waits."""

import logging

from exactlog.eos.runtime import status


def test_outage_that_changes_its_key_logs_one_start_and_one_end(caplog, monkeypatch):
    caplog.set_level(logging.INFO, "exactlog.eos")
    monkeypatch.setattr(status, "monotonic", lambda: 100)
    waits = status.WaitReasons("The processor of group billing")
    for key in ("turn", "database"):
        waits.begin(key, "a lock")
        waits.end(key)
        waits.log_recovery()
    monkeypatch.setattr(status, "monotonic", lambda: 110)
    waits.log_recovery()
    waits.log_recovery()

    assert [each.levelname for each in caplog.records if each.name == "exactlog.eos"] == ["WARNING", "INFO"]
