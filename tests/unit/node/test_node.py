"""A node keeps its node id, and releases its resources if it cannot start."""

import socket

import pytest

from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.errors import ConfigError
from exactlog.network.server import ListenError
from exactlog.node.node import Node
from exactlog.storage.catalog.catalog import Catalog

pytestmark = pytest.mark.both_engines


async def start_and_stop(config):
    node = Node(config)
    await node.start()
    await node.stop()


async def test_data_directory_rejects_another_node_id(tmp_path):
    await start_and_stop(BrokerConfig(data_dir=tmp_path, port=0, node_id=4))

    with pytest.raises(ConfigError, match=r"node 4.*node\.id is 5") as caught:
        await start_and_stop(BrokerConfig(data_dir=tmp_path, port=0, node_id=5))

    assert "node.id to 4" in caught.value.hint
    await start_and_stop(BrokerConfig(data_dir=tmp_path, port=0, node_id=4))


async def test_node_that_cannot_listen_closes_its_catalog_and_unlocks_the_directory(tmp_path, monkeypatch):
    closed = []
    close = Catalog.close
    monkeypatch.setattr(Catalog, "close", lambda catalog: (closed.append(catalog), close(catalog)))
    with socket.create_server(("127.0.0.1", 0)) as taken:
        with pytest.raises(ListenError):
            await start_and_stop(BrokerConfig(data_dir=tmp_path, port=taken.getsockname()[1]))
        assert len(closed) == 1

    await start_and_stop(BrokerConfig(data_dir=tmp_path, port=0))
