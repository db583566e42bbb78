"""The other workload of the simulation: a whole broker with its coordinators, and a client that counts exactly once.

Each transaction writes the group's committed offset to two partitions, and commits the next offset.
"""

import functools
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from exactlog.broker.local_requests import LocalRequests
from exactlog.cluster.errors import DeposedError
from exactlog.cluster.serving.leader_node import LeaderNode
from exactlog.cluster.serving.membership import MemberView
from exactlog.cluster.serving.replicated_catalog import _serialize
from exactlog.core.codec.message_codec import encode_bytes
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.headers import (
    RequestHeader,
    decode_response_header,
    encode_request_header,
    response_header_version,
)
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.network.connection import Peer
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.testing.history_format import Place, PlaceOffset
from exactlog.testing.workloads.calls import (
    CommitOffsets,
    EndTransaction,
    FetchOffsets,
    InitProducer,
    Produce,
    Producer,
)
from exactlog.testing.workloads.requests import request_of
from tests.cluster.simulation.event_loop import Loop, leader_clock
from tests.cluster.simulation.workload import ROOT, directory_of

CONFIG = BrokerConfig(
    data_dir=Path(ROOT),
    log_cleaner_enable=False,
    delta_checkpoint_min_interval_ms=0,
    offsets_retention_check_interval_ms=1_000,
)
OUTPUTS = (Place("out", 0), Place("out", 1))


@functools.cache
def first_catalog():
    with closing(Catalog(None, allow_member=True)) as catalog:
        catalog.put("node_id", "1")
        catalog.put("cluster_id", "c")
        catalog.set_member(is_member=True)
        return _serialize(catalog._connection)


@dataclass
class Count:
    """The highest offset of the group that any leader has shown to the client."""

    acknowledged: int = 0

    def check(self, disk):
        for place in OUTPUTS:
            records = TableReader(disk, directory_of(TopicPartition(place.topic, place.partition))).read()
            assert [int(record.value) for record in records] == list(range(self.acknowledged))


class RetryError(Exception):
    """A request got an error code, so the client starts again with a new producer epoch."""


class SocketlessNode(LeaderNode):
    async def listen(self, *_):
        """Open no socket, because the client passes its requests to the dispatcher."""


class Transactions:
    """One leader's broker, and the client that is connected to it."""

    def __init__(self, scheduler, member, leader, count):
        self._scheduler, self._chance, self._leader, self._count = scheduler, scheduler.chance, leader, count
        self._view = MemberView(member, leader.replica)
        self._view.leading = leader
        self._loop = Loop(scheduler)
        self._node = self._requests = None
        scheduler.on_close.append(self._close_catalog)

    def run(self, is_wanted):
        """Serve while `is_wanted()`, then finish all work. Return whether this member was the leader to the end."""
        try:
            self._loop.call(self._start)
            self._send(
                CreateTopicsRequest(topics=(CreatableTopic(name="out", num_partitions=2, replication_factor=1),)), 7
            )
            while not self._count_until_unwanted(is_wanted):
                self._scheduler.sleep(0.2)
            self._loop.call(self._node.stop)
        except DeposedError:
            return False
        finally:
            self._scheduler.spawn(self._scheduler.process, self._end_loop)
        return not self._leader.is_closed

    def _close_catalog(self):
        """Close the connection of a killed member, which may still hold the catalog's lock."""
        if self._node is not None and self._node._parts is not None:
            self._node._parts.catalog._connection.close()

    def _end_loop(self):
        self._scheduler.sleep(1)
        self._loop.end()

    async def _start(self):
        node = self._node = SocketlessNode(CONFIG, self._leader, self._view)
        node.clock = leader_clock(self._leader)
        try:
            await node.start()
        except OSError as error:
            if self._leader.replica.files.has_failed_read:
                self._leader.resign()
            if not self._leader.is_closed:
                raise
            raise DeposedError(str(error)) from error
        self._requests = LocalRequests(node._parts.dispatcher)
        self._leader.when_closed(lambda: self._loop.call_soon_threadsafe(node.abandon))

    def _count_until_unwanted(self, is_wanted):
        """Return True once the client has stopped with no open transaction, and knows the group's offset."""
        try:
            for kind in (0, 1):
                self._send(FindCoordinatorRequest(key_type=kind, coordinator_keys=("app",)), 4)
            identity = self._call(InitProducer("app"))
            while True:
                (found,) = self._call(FetchOffsets("app", OUTPUTS[:1], is_stable=True)).offsets
                number = max(0, found.offset)
                assert number >= self._count.acknowledged, "an acknowledged transaction is lost"
                self._count.acknowledged = number
                if not is_wanted():
                    return True
                identity = self._transact(Producer(identity.producer_id, identity.producer_epoch, "app"), number)
        except RetryError:
            return not is_wanted() and self._leader.replica.files.has_failed_read

    def _transact(self, producer, number):
        for place in OUTPUTS:
            self._call(Produce(producer, place, (str(number),), base_sequence=0))
            self._scheduler.sleep(self._chance.expovariate(3))
        self._call(CommitOffsets(producer, "app", (PlaceOffset("out", 0, number + 1),)))
        is_commit = self._chance.random() < 0.8
        identity = self._call(EndTransaction(producer, is_commit))
        self._count.acknowledged = max(self._count.acknowledged, number + is_commit)
        return identity

    def _call(self, call):
        request, version, decode = request_of(call, 2)
        response = decode(self._send(request, version))
        if response.error_code:
            raise RetryError
        return response

    def _send(self, request, version):
        header = RequestHeader(api_key=request.api_key, api_version=version, correlation_id=1, client_id="client")
        frame = bytearray(encode_request_header(header) + encode_bytes(request, version))

        async def exchange():
            if not self._leader.wait_for_lease():
                return "not-leader"
            return await self._requests.exchange(Peer("127.0.0.1", 1), frame, timeout_ms=600_000)

        response = self._loop.call(exchange)
        if isinstance(response, str):
            assert self._leader.is_closed, response
            raise DeposedError(response)
        _, body = decode_response_header(response, header_version=response_header_version(request.api_key, version))
        return response[body:]
