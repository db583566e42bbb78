"""An in-memory node on the test's event loop, so that tests can access its internals."""

import pytest_asyncio

from exactlog.node.config import load_config
from exactlog.node.node import Node


@pytest_asyncio.fixture
async def node():
    node = Node(load_config(overrides=[("in.memory", "true"), ("port", "0")]))
    await node.start()
    yield node
    await node.stop()


@pytest_asyncio.fixture
async def registry(node):
    """The node's topic registry."""
    return node._parts.topics
