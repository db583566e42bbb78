"""The targets that the export tests run against."""

import pytest

from tests.peers.s3_server import running_s3_server
from tests.support.export_targets import TARGETS, new_kind


@pytest.fixture(scope="session")
def s3():
    with running_s3_server() as server:
        yield server


@pytest.fixture(params=TARGETS)
def kind(request, tmp_path, monkeypatch):
    return new_kind(request, tmp_path, monkeypatch)
