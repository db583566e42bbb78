"""A new leader serves while it finishes the deletion of a topic."""

import threading
from contextlib import ExitStack

from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.storage.partition_store import PartitionStore
from exactlog.testing import Cluster
from tests.cluster.support import WAIT_S, values_of
from tests.cluster.test_security import port_of
from tests.support.raw_client import RawClient, batch_of

ALONE = {"cluster.min.in.sync": 1}


def delete_old_topic(cluster):
    with RawClient(port_of(cluster, 1)) as raw:
        raw.produce(raw.create_topic("old", partitions=20), batch_of(b"deleted"))
        raw.ask(DeleteTopicsRequest(topic_names=("old",), timeout_ms=60_000), 4)
        return raw.create_topic("orders")


def restart_and_hold(cluster, method, monkeypatch, stack):
    """Restart the leader, and wait until it is held in a method of its store. Return a function that releases it."""
    is_held, may_continue, remove = threading.Event(), threading.Event(), getattr(PartitionStore, method)

    def remove_later(*arguments, **options):
        is_held.set()
        assert may_continue.wait(2 * WAIT_S)
        return remove(*arguments, **options)

    monkeypatch.setattr(PartitionStore, method, remove_later)
    stack.callback(may_continue.set)
    cluster.restart(1)
    assert cluster.leader == 1
    assert is_held.wait(WAIT_S)
    return may_continue.set


def test_other_topics_take_writes_and_the_name_is_reused_only_after_the_removal(monkeypatch):
    with Cluster(size=1, config=ALONE) as cluster, ExitStack() as stack:
        monkeypatch.setattr(TopicRegistry, "_remove_files", lambda *_, **__: None)  # as if the leader died before that
        orders = delete_old_topic(cluster)
        release = restart_and_hold(cluster, "remove", monkeypatch, stack)
        admin, writer = (stack.enter_context(RawClient(port_of(cluster, 1))) for _ in range(2))
        admin.send(CreateTopicsRequest(topics=(CreatableTopic(name="old", num_partitions=1, replication_factor=1),)), 7)

        assert writer.produce(orders, batch_of(b"x")).error_code == ErrorCode.NONE

        release()
        assert admin.receive().topics[0].error_code == ErrorCode.NONE
        assert [path.name for path in cluster.data_dir(1).glob("topic=old*")] == ["topic=old-part=0"]
        assert values_of(cluster.bootstrap_servers, "old") == []


def test_partition_opens_while_the_files_of_deleted_partitions_are_removed(monkeypatch):
    with Cluster(size=1, config=ALONE) as cluster, ExitStack() as stack:
        delete_old_topic(cluster)
        restart_and_hold(cluster, "remove_deleted", monkeypatch, stack)

        with RawClient(port_of(cluster, 1)) as raw:
            assert raw.produce(raw.create_topic("new"), batch_of(b"x")).error_code == ErrorCode.NONE
