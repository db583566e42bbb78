"""A leader's storage jobs and topic creations share replicated entries, and report no result before it is durable."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

from exactlog.cluster.errors import DeposedError
from exactlog.cluster.protocol.leader import Leader
from exactlog.cluster.serving.leader_node import _ReplicatedDurability
from exactlog.cluster.serving.replicated_filesystem import ReplicatedFilesystem
from exactlog.cluster.serving.shared_syncs import SharedSyncRunner
from exactlog.core.cluster.replication_log_format import Put, Remove
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.fs.atomic_write import publish_new
from exactlog.storage.runtime import SYSTEM
from exactlog.testing import Cluster
from tests.cluster.support import WAIT_S, new_producer, produce
from tests.cluster.test_operation import NO_FAILOVER
from tests.cluster.test_replica import ROOT, empty_member, open_replica
from tests.cluster.test_security import port_of
from tests.support.held_timers import hold_publications
from tests.support.raw_client import RawClient
from tests.support.waiting import async_wait_until, wait_until

PARTITIONS = 60


class HeldEntries:
    """A leader's file system whose entries stay in flight until `may_commit` is set."""

    def __init__(self):
        self.replica = open_replica(empty_member())
        self.filesystem = ReplicatedFilesystem(self.replica.files, self._commit)
        self.entries = []
        self.may_commit = threading.Event()
        self.is_deposed = False

    def _commit(self, changes):
        self.entries.append(changes)
        assert self.may_commit.wait(WAIT_S)
        if self.is_deposed:
            raise DeposedError("deposed")
        self.replica.applier.apply(self.replica.applier.applied + 1, changes)

    def publish(self, name):
        publish_new(self.filesystem, ROOT, name, b"x", durable=True)
        return name


@pytest.mark.parametrize("is_deposed", [False, True])
async def test_job_has_a_result_only_after_its_entry_has_committed(is_deposed):
    held = HeldEntries()
    with ThreadPoolExecutor(1) as threads, closing(SharedSyncRunner(threads, held.filesystem, SYSTEM)) as runner:
        jobs = [runner.start(partial(held.publish, "a"))]
        await async_wait_until(lambda: held.entries)
        jobs += [runner.start(partial(held.publish, name)) for name in "bcd"]
        await async_wait_until(lambda: held.filesystem.exists(f"{ROOT}/d"))
        assert not any(job.done() for job in jobs)

        held.is_deposed = is_deposed
        held.may_commit.set()
        await asyncio.wait(jobs)

    if is_deposed:
        assert all(job.cancelled() for job in jobs)
    else:
        assert [job.result() for job in jobs] == list("abcd")
        assert [[change.path for change in entry] for entry in held.entries] == [["a"], ["b", "c", "d"]]


def test_deferred_changes_are_visible_and_keep_their_order():
    held = HeldEntries()
    held.may_commit.set()
    filesystem = held.filesystem
    held.publish("old")

    filesystem.run_with_deferred_syncs(partial(held.publish, "pack"))
    filesystem.remove(f"{ROOT}/old")

    assert filesystem.list_names(ROOT) == ["pack"]
    assert (filesystem.file_size(f"{ROOT}/pack"), filesystem.exists(f"{ROOT}/old")) == (1, False)
    with pytest.raises(FileExistsError):
        held.publish("pack")
    assert held.entries == [[Put("old", b"x")]]
    filesystem.sync_directory(ROOT)
    assert held.entries[1:] == [[Put("pack", b"x"), Remove("old")]]


@pytest.fixture
def files_by_entry(monkeypatch):
    """Return a function that counts the files with a text in their path, for each entry that publishes any."""
    entries, commit = [], Leader.commit

    def commit_and_record(leader, changes):
        commit(leader, changes)
        entries.append([change.path for change in changes if isinstance(change, Put)])

    monkeypatch.setattr(Leader, "commit", commit_and_record)
    return lambda text: [count for paths in list(entries) if (count := sum(text in path for path in paths))]


def write_to_each_partition(producer):
    for index in range(PARTITIONS):
        producer.produce("t", b"x", partition=index)
    assert producer.flush(WAIT_S) == 0


def test_recovered_tails_share_entries(monkeypatch, files_by_entry):
    hold_publications(monkeypatch)  # so that every partition has a tail
    with Cluster(size=1, config={"num.partitions": PARTITIONS, "cluster.min.in.sync": 1}) as cluster:
        write_to_each_partition(new_producer(cluster.bootstrap_servers))
        cluster.kill(1)
        assert files_by_entry("01.json") == []

        cluster.restart(1)

        wait_until(lambda: sum(files_by_entry("01.json")) == PARTITIONS)
        assert len(files_by_entry("01.json")) <= PARTITIONS // 3


@pytest.mark.slow
def test_checkpoints_and_packs_share_entries(files_by_entry):
    config = {"num.partitions": PARTITIONS, "delta.checkpoint.min.interval.ms": 0, "delta.versions.per.second": 10_000}
    with Cluster(size=2, config={**NO_FAILOVER, **config}) as cluster:
        producer = new_producer(cluster.bootstrap_servers)
        for version in range(1, 21):
            write_to_each_partition(producer)
            wait_until(lambda version=version: sum(files_by_entry(f"{version:03}.json")) == PARTITIONS)
        wait_until(lambda: sum(files_by_entry("compacted")) == PARTITIONS)

    for kind in ("checkpoint", "compacted"):
        assert 0 < len(files_by_entry(kind)) <= sum(files_by_entry(kind)) // 3


def test_request_that_creates_many_topics_replicates_the_catalog_twice(files_by_entry):
    explicit = tuple(CreatableTopic(name=f"a{n}", num_partitions=1, replication_factor=-1) for n in range(20))
    automatic = tuple(MetadataRequestTopic(name=f"b{n}") for n in range(20))
    with Cluster(size=1, config={"cluster.min.in.sync": 1}) as cluster, RawClient(port_of(cluster, 1)) as raw:
        for request in (CreateTopicsRequest(topics=explicit), MetadataRequest(topics=automatic)):
            before = len(files_by_entry("catalog.db"))

            assert [topic.error_code for topic in raw.ask(request, 7).topics] == [0] * 20

            assert len(files_by_entry("catalog.db")) - before == 2


def test_rollback_of_an_interrupted_creation_shares_entries(monkeypatch, caplog):
    topics = tuple(CreatableTopic(name=f"a{n}", num_partitions=2, replication_factor=-1) for n in range(10))
    entries, commit = [], Leader.commit
    with Cluster(size=1, config={"cluster.min.in.sync": 1}) as cluster:
        with monkeypatch.context() as patch, RawClient(port_of(cluster, 1)) as raw:
            patch.setattr(Catalog, "set_topic_states", lambda *_: None)  # as if the leader died before that
            raw.ask(CreateTopicsRequest(topics=topics), 7)
        cluster.kill(1)
        monkeypatch.setattr(_ReplicatedDurability, "_flush", lambda _: None)  # Its timer would add entries.
        monkeypatch.setattr(Leader, "commit", lambda *call: (entries.append(call), commit(*call)))

        cluster.restart(1)

        assert cluster.leader == 1
        wait_until(lambda: "was interrupted: a0, a1" in caplog.text)
        assert len(entries) <= 4
        assert list(cluster.data_dir(1).glob("topic=*")) == []
        produce(new_producer(cluster.bootstrap_servers), "a0", [b"x"])
