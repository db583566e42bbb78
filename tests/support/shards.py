"""Gives each pytest-xdist worker its own test files, so that a run of the whole quick tier collects each file once.

xdist's other modes make every worker import and collect all tests, which costs time and memory. They balance the load
better, so the full tier, whose tests are long, still uses `scheduling.py`.
"""

import pytest
from xdist.scheduler import EachScheduling

from tests.support.tiers import tier_of_run

SHARED_SERVER_FOLDERS = ("pipeline", "registry")
"""The tests of each share Spark or a schema registry, so they run in one worker."""


def is_sharded(config):
    return tier_of_run(config) == "quick" and config.args_source == pytest.Config.ArgsSource.TESTPATHS


def deal_files(root, count):
    """Return the shard of each test file. Neighbours cost about the same, so they are dealt in turn."""
    shards = {}
    for turn, path in enumerate(sorted(root.rglob("test_*.py"))):
        folder = path.relative_to(root).parts[0]
        number = SHARED_SERVER_FOLDERS.index(folder) if folder in SHARED_SERVER_FOLDERS else turn
        shards[path] = number % count
    return shards


class WorkerShard:
    """A plugin that hides the other workers' files."""

    def __init__(self, config):
        self._own = int(config.workerinput["workerid"].removeprefix("gw"))
        self._shards = deal_files(config.rootpath / "tests", config.workerinput["workercount"])

    def pytest_ignore_collect(self, collection_path):
        return True if self._shards.get(collection_path, self._own) != self._own else None


class ShardScheduling(EachScheduling):
    """Lets each worker run all the tests that it has collected."""

    def schedule(self):
        session = self.config.pluginmanager.get_plugin("session")
        session.testscollected = sum(map(len, self.node2collection.values()))  # xdist counts only one worker's
        super().schedule()


def configure_shards(config):
    if hasattr(config, "workerinput"):
        if config.workerinput["is_sharded"]:
            config.pluginmanager.register(WorkerShard(config))
    elif is_sharded(config):
        config.option.maxworkerrestart = "0"  # a replacement would have no shard, and the crash fails the run anyway
