import logging
from concurrent.futures import ThreadPoolExecutor

import pytest
from billing import create_topics, create_worker


@pytest.fixture(autouse=True)
def database(tmp_path, monkeypatch):
    monkeypatch.setenv("BILLING_DB", str(tmp_path / "billing.db"))


@pytest.fixture
def broker(exactlog_broker):
    exactlog_broker.reset()
    create_topics(exactlog_broker.client_config())
    return exactlog_broker


@pytest.fixture
def start_worker(broker):
    """Return a function that starts a worker in a thread. A worker's exception fails the test."""
    kafka = {**broker.client_config(), "logger": logging.getLogger("kafka")}
    running = {}

    def start():
        worker = create_worker(kafka)
        running[worker] = threads.submit(worker.run)
        return worker

    with ThreadPoolExecutor() as threads:
        yield start
        for worker in running:
            worker.stop()
    for outcome in running.values():
        outcome.result()
