"""SIGHUP does not stop `exactlog serve`."""

import os
import signal

from demo.served_broker import ServedBroker
from exactlog.cli.main import main
from tests.support.waiting import wait_until


def test_broker_logs_a_hangup_and_keeps_serving(tmp_path):
    log = tmp_path / "broker.log"
    with ServedBroker(tmp_path / "data", log=log) as broker:
        wait_until(lambda: os.kill(broker.ready["pid"], signal.SIGHUP) or "SIGHUP" in log.read_text())

        assert main(["topic", "create", "orders", "-b", broker.address]) == 0
