"""Measures the delay that a large broker's work causes for another client.

The broker has 5,000 partitions, and 2,000 groups with 100 offsets each. It handles what clients and tools send to such
a broker, while a second client repeats ApiVersions. The delay is the processor time that the event loop uses during one
of these round trips.
"""

import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from bench.harness.rows import VALUE, Figures, Row, Session
from bench.harness.systems import new_broker
from bench.rows.stalls import connect, frame, longest_delay_ms, receive
from demo.served_broker import ServedBroker
from exactlog.core.codec.message_codec import decode
from exactlog.core.codec.message_schema import Message
from exactlog.core.protocol.messages import (
    create_topics,
    delete_topics,
    describe_groups,
    describe_log_dirs,
    fetch,
    find_coordinator,
    incremental_alter_configs,
    list_groups,
    list_offsets,
    metadata,
    offset_commit,
    offset_fetch,
    produce,
)
from exactlog.core.record.batch_builder import NewRecord, build_batch

TOPIC = "wide"
OFFSETS_PER_GROUP = 100
TOPIC_RESOURCE = 2

Case = tuple[str, list[bytes]]


def _longest_wait(session: Session, _seconds: float) -> Figures:
    groups, delays = [f"group-{each}" for each in range(session.size(2_000, quick=20))], {}
    with new_broker(session) as server:
        for name, frames in cases(server, session.size(5_000, quick=100), groups):
            delays[name] = longest_delay_ms(server.ready["pid"], server.port, frames, clock=event_loop_ms)
            print(f"{delays[name]:6.0f} ms  {name}", file=sys.stderr)
    worst = max(delays, key=delays.__getitem__)
    session.remarks.append(f'The longest wait was in the step "{worst}".')
    return {VALUE: delays[worst]}


def cases(server: ServedBroker, partition_count: int, groups: list[str]) -> Iterator[Case]:
    """Yield each case's name and frames. A case uses the state that the earlier ones have left."""
    indexes = range(partition_count)
    topic = create_topics.CreatableTopic(name=TOPIC, num_partitions=partition_count, replication_factor=1)
    idle = create_topics.CreatableTopic(name="idle", num_partitions=1, replication_factor=1)
    yield "create the topic", [frame(create_topics.CreateTopicsRequest(topics=(topic, idle)), 7)]
    yield "Metadata", [frame(metadata.MetadataRequest(topics=None), 12)]
    yield from partition_cases(server, indexes)
    yield from group_cases(server, indexes[:OFFSETS_PER_GROUP], groups)
    change = incremental_alter_configs.AlterableConfig(name="retention.ms", value="86400000")
    resource = incremental_alter_configs.AlterConfigsResource(
        resource_type=TOPIC_RESOURCE, resource_name=TOPIC, configs=(change,)
    )
    request = incremental_alter_configs.IncrementalAlterConfigsRequest(resources=(resource,))
    yield "change a setting of the topic", [frame(request, 1)]
    deletion = frame(delete_topics.DeleteTopicsRequest(topic_names=(TOPIC,)), 5)
    yield "delete the topic and its offsets", [deletion, wait(3_000)]


def partition_cases(server: ServedBroker, indexes: range) -> Iterator[Case]:
    yield "the first Fetch, which opens the partitions", [frame(fetch_of(indexes), 12)]
    yield "DescribeLogDirs", [frame(describe_log_dirs.DescribeLogDirsRequest(topics=None), 4)]
    yield "an idle Fetch without a session", [frame(fetch_of(indexes), 12)]
    session = decode(fetch.FetchResponse, 12, ask(server, fetch_of(indexes, session_epoch=0), 12), 5).session_id
    request = fetch.FetchRequest(max_wait_ms=50, min_bytes=1, session_id=session, session_epoch=1)
    yield "an idle Fetch in a session", [frame(request, 12)]
    batch = build_batch([NewRecord(bytes(100))])
    parts = tuple(produce.PartitionProduceData(index=index, records=batch) for index in indexes)
    write = produce.ProduceRequest(acks=-1, topic_data=(produce.TopicProduceData(name=TOPIC, partition_data=parts),))
    yield "one Produce to all partitions", [frame(write, 9)]
    yield "publishing their versions", [wait(12_000)]
    yield "a Fetch with a record in each partition", [frame(fetch_of(indexes), 12)]
    ends = tuple(list_offsets.ListOffsetsPartition(partition_index=index, timestamp=-1) for index in indexes)
    topics = (list_offsets.ListOffsetsTopic(name=TOPIC, partitions=ends),)
    yield "ListOffsets", [frame(list_offsets.ListOffsetsRequest(replica_id=-1, topics=topics), 7)]


def group_cases(server: ServedBroker, indexes: range, groups: list[str]) -> Iterator[Case]:
    ask(server, find_coordinator.FindCoordinatorRequest(key=groups[0]), 0)
    listing = frame(list_groups.ListGroupsRequest(), 4)
    ask(server, list_groups.ListGroupsRequest(), 4)
    parts = tuple(offset_commit.OffsetCommitRequestPartition(partition_index=index) for index in indexes)
    topics = (offset_commit.OffsetCommitRequestTopic(name=TOPIC, partitions=parts),)
    commits = [frame(offset_commit.OffsetCommitRequest(group_id=group, topics=topics), 8) for group in groups]
    yield "offset commits, and the rewrites of their log", commits + commits[: len(commits) // 2]
    yield "ListGroups", [listing]
    yield "DescribeGroups", [frame(describe_groups.DescribeGroupsRequest(groups=tuple(groups)), 5)]
    named = tuple(offset_fetch.OffsetFetchRequestGroup(group_id=group, topics=None) for group in groups)
    yield "OffsetFetch of all groups", [frame(offset_fetch.OffsetFetchRequest(groups=named), 8)]
    server.kill()
    server.start()
    yield "loading the offsets after a restart", [listing] * 3


def fetch_of(indexes: range, *, session_epoch: int = -1) -> fetch.FetchRequest:
    parts = tuple(fetch.FetchPartition(partition=index, partition_max_bytes=2**20) for index in indexes)
    topics = (fetch.FetchTopic(topic=TOPIC, partitions=parts),)
    return fetch.FetchRequest(max_wait_ms=50, min_bytes=1, session_epoch=session_epoch, topics=topics)


def wait(duration_ms: int) -> bytes:
    """Return a request that takes this long, so that background work is measured meanwhile."""
    topics = (fetch.FetchTopic(topic="idle", partitions=(fetch.FetchPartition(),)),)
    return frame(fetch.FetchRequest(max_wait_ms=duration_ms, min_bytes=1, topics=topics), 12)


def ask(server: ServedBroker, request: Message, version: int) -> bytes:
    with connect(server.port) as link:
        link.sendall(frame(request, version))
        return receive(link)


def event_loop_ms(pid: int) -> float:
    """Return the processor time of a process's main thread."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e6


ROWS: Final = (
    Row(
        "large-broker",
        "Longest wait with 5,000 partitions and 2,000 groups",
        "ms",
        lambda session: partial(_longest_wait, session),
        rounds_max=1,
        is_default=False,
    ),
)
