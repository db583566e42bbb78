"""What a broker logs if it does not finish loading its transactions at startup."""

import asyncio
import logging
import threading

import pytest

from exactlog.broker.coordinator import shards
from exactlog.core.model.error_code import ErrorCode
from exactlog.testing import Broker
from tests.support.raw_client import RawClient
from tests.support.raw_transactions import TransactionalProducer
from tests.support.waiting import wait_until


@pytest.fixture
def data_dir(tmp_path):
    """The files of a stopped broker that knows a transactional id."""
    with Broker(tmp_path) as broker, RawClient(broker.port) as raw:
        assert TransactionalProducer(raw, "mine").init() is ErrorCode.NONE
    return tmp_path


def test_stop_during_the_load_logs_no_error(data_dir, monkeypatch, caplog):
    is_loading = threading.Event()

    async def load_until_stopped(partition, machine, *, is_wanted):
        is_loading.set()
        while is_wanted():  # noqa: ASYNC110  the real load polls it too
            await asyncio.sleep(0)

    monkeypatch.setattr(shards, "load_shard", load_until_stopped)
    with Broker(data_dir):
        assert is_loading.wait(60)

    assert [record.message for record in caplog.records if record.levelno >= logging.ERROR] == []


def test_failed_load_is_logged(data_dir, monkeypatch, caplog):
    async def fail(partition, machine, *, is_wanted):
        raise OSError("the disk failed")

    monkeypatch.setattr(shards, "load_shard", fail)
    with Broker(data_dir):
        wait_until(lambda: "is not loaded" in caplog.text)

    assert "cannot complete or time out yet: COORDINATOR_NOT_AVAILABLE" in caplog.text
