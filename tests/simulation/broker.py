"""A real broker whose files are in memory, and survive its restarts."""

import asyncio
from random import Random

from exactlog.node.config import load_config
from exactlog.node.node import Node
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.runtime import SYSTEM, Runtime
from tests.simulation.network import Network
from tests.simulation.virtual_time import InlineExecutor


class SimulatedBroker:
    """The broker of one seed. `node` is its current process."""

    def __init__(self, world):
        self._world = world
        self.network = Network(world)
        self._filesystem = MemoryFilesystem()
        port = "0" if world.is_real_time else "9092"  # on virtual time, no socket is opened
        self._config = load_config(overrides=[("in.memory", "true"), ("host", "127.0.0.1"), ("port", port)])
        simulated = Runtime(thread_pool=InlineExecutor, random=Random(world.seed), thread_time=lambda: 0.0)
        self._runtime = SYSTEM if world.is_real_time else simulated
        self.node = None

    @property
    def url(self):
        return f"kafka://{self.node.bootstrap_servers}"

    async def start(self):
        self.node = Node(self._config, filesystem=self._filesystem, runtime=self._runtime)
        self.node.open_catalog = lambda: Catalog(f"{self._world.folder}/catalog")
        if not self._world.is_real_time:
            self.node.listen = self._listen_without_socket
        await self.node.start()
        self._config = self.node.pinned_config

    def kill(self):
        self.network.cut()
        self.node.kill()

    async def restart(self, seconds=None):
        """Kill the broker, and start it again, by default soon. Do not cancel this, or call it twice at once."""
        self._world.note_loss("the broker is killed")
        self.kill()
        await asyncio.sleep(seconds or self._world.pick(0.01, 0.1, 1))
        await self.start()
        self._world.note_loss("the broker has restarted")
        self._world.counts["restarts"] += 1

    async def _listen_without_socket(self, server, _access):
        await server.serve(None, lambda connection: connection)
