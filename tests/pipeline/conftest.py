"""One Spark session per test worker. Tests that use it are marked `peer`, because Spark needs a JVM."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.peers.gate import skip_without_peer
from tests.peers.s3_server import S3Server, running_s3_server
from tests.peers.toolchain import require_tools


@pytest.fixture(scope="session")
def spark(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """A local two-core session from `exactlog.pipeline.session`."""
    with skip_without_peer():
        require_tools("java")
    from exactlog.pipeline import session

    config = {
        "spark.sql.warehouse.dir": str(tmp_path_factory.mktemp("warehouse")),
        # After a test deletes shuffle files, Spark drops the local executor. It still runs tasks, but all its
        # heartbeats fail. By default, it would end the JVM ten minutes later, during some other test.
        "spark.executor.heartbeat.maxFailures": "1000000",
    }
    running = session("local[2]", config=config)
    try:
        yield running
    finally:
        running.stop()


@pytest.fixture
def single_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make `availableNow` run one micro-batch, as it does for a Python source before Spark 4.2."""
    from pyspark.sql.streaming import DataStreamWriter

    trigger = DataStreamWriter.trigger
    monkeypatch.setattr(DataStreamWriter, "trigger", lambda writer, **_: trigger(writer, once=True))
    monkeypatch.setattr("exactlog.pipeline.read.stream_replays.has_admission_control", lambda: False)


@pytest.fixture(scope="session")
def s3() -> Iterator[S3Server]:
    with running_s3_server() as server:
        yield server


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """The path of this test's event journal store."""
    return tmp_path / "journals.db"


@pytest.fixture
def store(path: Path) -> str:
    """The URL of this test's event journal store."""
    return f"sqlite:{path}"
