"""Runs every broker of a test run on one commit engine (`pytest --engine ...`).

A test that sets `commit.engine` itself keeps its own choice.
"""

import os
from functools import partial

import exactlog.testing.broker

ENGINES = ("files", "journal")
VARIABLE = "EXACTLOG_COMMIT_ENGINE"


def use_engine(engine: str) -> None:
    """Make `engine` the default for brokers in this process and in its child processes."""
    os.environ[VARIABLE] = engine
    loaded = exactlog.testing.broker.load_config
    exactlog.testing.broker.load_config = partial(loaded, environment={VARIABLE: engine})
