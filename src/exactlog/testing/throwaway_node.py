"""The node of a test broker whose data is deleted when it stops."""

import os
from typing import Final, NamedTuple

from exactlog.broker.faults.response_faults import ResponseFaults
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.clock import Clock
from exactlog.node.node import Node
from exactlog.storage.catalog.catalog import CATALOG_NAME, Catalog
from exactlog.storage.fs.filesystem import OsFile, OsFilesystem, OsFileTree

_PRODUCER_IDS_PER_EPOCH: Final = 2**24


class Identity(NamedTuple):
    """The values of a broker that its clients remember."""

    cluster_id: str
    leader_epoch: int


class ThrowawayNode(Node):
    """A node that commits as any other does, but skips the system calls that sync.

    Its data survives a kill, because only a power cut loses the page cache.

    Args:
        predecessor: the broker that this empty one replaces. Clients that outlive it would warn of a new cluster id and
            ignore a lower epoch. If their producer ids were assigned again, new records would pass for duplicates.
    """

    def __init__(
        self, config: BrokerConfig, *, clock: Clock, faults: ResponseFaults, predecessor: Identity | None
    ) -> None:
        filesystem = None if config.data_dir is None else _UnsyncedFilesystem()
        super().__init__(config, clock=clock, filesystem=filesystem, faults=faults)
        self._predecessor = predecessor
        if predecessor is not None:
            self.first_producer_id = (predecessor.leader_epoch + 1) * _PRODUCER_IDS_PER_EPOCH

    def open_catalog(self) -> Catalog:
        path = None if self.config.data_dir is None else f"{self.config.data_dir}/{CATALOG_NAME}"
        catalog = _UnsyncedCatalog(path)
        catalog.put("node_id", str(self.node_id))
        if self._predecessor is not None and catalog.get("cluster_id") is None:
            catalog.put("cluster_id", self._predecessor.cluster_id)
            catalog.put("owner_epoch", str(self._predecessor.leader_epoch))
            catalog.reserve_producer_ids(self.first_producer_id)
        return catalog


class _UnsyncedCatalog(Catalog):
    synchronous = "OFF"


class _UnsyncedFile(OsFile):
    __slots__ = ()

    def sync_data(self) -> None:
        pass

    def sync(self) -> None:
        pass


class _UnsyncedTree(OsFileTree):
    __slots__ = ()

    def sync_all(self) -> None:
        pass


class _UnsyncedFilesystem(OsFilesystem):
    file_class = _UnsyncedFile

    def sync_directory(self, path: str) -> None:
        pass

    def open_tree(self, path: str) -> OsFileTree:
        return _UnsyncedTree(path, os.open(path, os.O_RDONLY | os.O_DIRECTORY))
