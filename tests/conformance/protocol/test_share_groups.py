"""Share groups lock, count and redeliver single records, and their confirmed acknowledgements are durable."""

import errno
import re
import subprocess
import sys

import pytest
from msgspec.structs import replace

from exactlog.broker.coordinator.groups import READER_GRACE_MS
from exactlog.broker.shares.maintenance import CHECK_INTERVAL_MS
from exactlog.client import adapters
from exactlog.client.offset_reset import ResetTarget, reset_offsets
from exactlog.cluster.admin import update_state, upgrade_cluster
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.delete_groups import DeleteGroupsRequest
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.record_format import decode_records
from exactlog.testing import Broker, Cluster, faults
from tests.support.broker_fixtures import NO_RETENTION
from tests.support.compacted_tables import compact_at
from tests.support.job_queues import configure
from tests.support.raw_admin import create_partitions, growth
from tests.support.raw_client import RawClient, batch_of, produce_request
from tests.support.raw_shares import (
    ACCEPT,
    KAFKA_DEFAULTS,
    REJECT,
    RELEASE,
    RENEW,
    ShareMember,
    acquired_in,
    alter_share_offsets,
    group_settings_request,
    start_waiting,
)
from tests.support.raw_transactions import TransactionalProducer
from tests.support.valid_requests import VALID_REQUESTS
from tests.support.waiting import wait_until
from tests.support.watching import wait_published

NOT_HELD = ErrorCode.INVALID_RECORD_STATE


@pytest.fixture
def broker(tmp_path, request):
    with Broker(tmp_path / "data", config=NO_RETENTION | getattr(request, "param", {})) as broker:
        yield broker


@pytest.fixture
def join(connect, topic):
    """Return a function that changes the group's settings and adds a member on its own connection.

    The group starts at the oldest record, and otherwise has Kafka's defaults. `test_queue_defaults.py` has exactlog's.
    """

    def add(topic=topic, **settings):
        member = ShareMember(connect(), topic)
        assert configure(member.raw, member.group, KAFKA_DEFAULTS) == 0
        request = group_settings_request(member.group, **{"auto_offset_reset": "earliest"} | settings)
        assert member.raw.ask(request, 1).responses[0].error_code == 0
        assert member.heartbeat(0).error_code == 0
        return member

    return add


def jobs(count, **fields):
    return batch_of(*[b"job"] * count, **fields)


def test_test_clock_expires_a_lock_unless_it_was_renewed(broker, raw, topic, join, caplog):
    raw.produce(topic, jobs(2))
    slow, other = join(), join()
    assert slow.fetch() == [(0, 1, 1)]
    start_waiting(broker, other)
    broker.clock.advance_ms(20_000)
    assert slow.acknowledge((0, 0, RENEW), is_renew_ack=True) == 0
    broker.clock.advance_ms(10_000)

    assert acquired_in(other.raw.receive()) == [(1, 1, 2)]
    assert slow.acknowledge((0, 1, ACCEPT)) == NOT_HELD
    assert caplog.text.count("share.record.lock.duration.ms") == 1
    assert slow.progress() == (0, 2)
    assert slow.acknowledge((0, 0, ACCEPT)) == 0
    assert slow.progress() == (1, 1)


def test_closed_connection_releases_its_records(broker, raw, topic, join):
    raw.produce(topic, jobs(2))
    dying, other = join(), join()
    dying.fetch()
    start_waiting(broker, dying)
    start_waiting(broker, other)
    dying.raw.close()
    assert acquired_in(other.raw.receive()) == [(0, 1, 2)]


def test_one_commit_serves_every_waiting_fetch_that_it_has_records_for(broker, raw, topic, join):
    members = [join() for _ in range(3)]
    for member in members:
        start_waiting(broker, member)
    raw.send_all(*[(produce_request(topic, jobs(1)), 12)] * 3)
    assert sorted(acquired_in(each.raw.receive()) for each in members) == [[(0, 0, 1)], [(1, 1, 1)], [(2, 2, 1)]]


def test_fetch_at_the_limit_of_locks_waits_for_any_acknowledgement(broker, raw, topic, join):
    raw.produce(topic, jobs(101))
    first, second = join(partition_max_record_locks=100), join()
    assert first.fetch(share_acquire_mode=1) == [(0, 99, 1)]
    assert first.fetch() == []
    start_waiting(broker, second)
    first.acknowledge((50, 50, ACCEPT))
    assert acquired_in(second.raw.receive()) == [(100, 100, 1)]


def test_acknowledgement_takes_effect_while_its_fetch_waits(broker, raw, topic, join):
    raw.produce(topic, jobs(2))
    member = join()
    member.fetch()
    start_waiting(broker, member, (0, 1, ACCEPT))
    assert join().progress() == (2, 0)


def test_last_attempts_are_delivered_alone_and_then_skipped(broker, raw, topic, join):
    raw.produce(topic, jobs(2))
    member = join(delivery_count_limit=2)
    member.fetch()
    assert member.fetch((0, 1, RELEASE)) == [(0, 0, 2)]
    assert member.fetch((0, 0, RELEASE)) == [(1, 1, 2)]
    assert member.fetch((1, 1, ACCEPT)) == []
    metrics = broker.metrics()
    assert [metrics[f"exactlog_share_{name}_total"] for name in ("deliveries", "redeliveries", "exhausted")] == [
        4,
        2,
        1,
    ]


def test_log_names_every_skipped_offset(raw, topic, join, caplog):
    raw.produce(topic, jobs(3))
    member = join(delivery_count_limit=2)
    member.fetch()
    for acknowledgement in (0, 2, RELEASE), (0, 0, RELEASE), (1, 1, ACCEPT), (2, 2, RELEASE):
        member.fetch(acknowledgement)
    assert re.findall(rf"skips offset (\d+) of {topic.name}-0", caplog.text) == ["0", "2"]


def test_test_broker_configures_and_describes_a_group(broker, raw, topic):
    raw.produce(topic, jobs(2))
    member = ShareMember(raw, topic, group="workers")
    broker.configure_group("workers", {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": 3})
    member.heartbeat(0)
    assert member.fetch() == [(0, 1, 1)]
    member.acknowledge((0, 0, ACCEPT))
    assert f"group workers: Stable, raw\n    committed: {topic.name}-0 1" in broker.describe()
    with pytest.raises(KafkaError) as raised:
        broker.faults.rebalance("workers")
    assert "share group" in raised.value.hint


@pytest.mark.parametrize("is_configured", [False, True])
async def test_reset_of_a_new_group_follows_its_settings(broker, raw, topic, is_configured):
    raw.produce(topic, jobs(3))
    if is_configured:
        broker.configure_group("workers", {"share.delivery.count.limit": 3})
    async with adapters.connect(f"kafka://{broker.bootstrap_servers}") as client:
        await reset_offsets(client, "workers", {TopicPartition(topic.name, 0): ResetTarget(offset=1)}, is_applied=True)
        (group,) = await client.list_groups()
    assert group.group_type == ("share" if is_configured else "classic")
    assert f"committed: {topic.name}-0 1" in broker.describe()


@pytest.mark.parametrize("is_rewritten", [False, True])
def test_kill_keeps_members_verdicts_and_counts_but_no_locks(
    broker, raw, topic, join, *, connect, monkeypatch, is_rewritten
):
    if is_rewritten:
        monkeypatch.setattr("exactlog.broker.coordinator.shard_runner.COORDINATOR_LOG_BYTES_MAX", 1)
    raw.produce(topic, jobs(5))
    member = join()
    epoch = member.heartbeat(0).member_epoch
    member.fetch()
    assert member.acknowledge((0, 2, ACCEPT, RELEASE, REJECT), (4, 4, ACCEPT)) == 0
    broker.clock.advance_ms(READER_GRACE_MS)
    raw.produce(topic, jobs(1))
    broker.kill()
    broker.restart()

    member.raw = connect()
    assert member.heartbeat(epoch).error_code == 0
    assert member.acknowledge((3, 3, ACCEPT)) == ErrorCode.SHARE_SESSION_NOT_FOUND
    member.session_epoch = 0
    assert member.fetch() == [(1, 1, 2), (3, 3, 1), (5, 5, 1)]
    broker.clock.advance_ms(45_000)
    assert member.heartbeat(epoch).error_code == ErrorCode.UNKNOWN_MEMBER_ID


def test_acknowledgement_that_cannot_be_written_fails_and_its_records_return(broker, raw, topic, join):
    raw.produce(topic, jobs(2))
    member = join()
    member.fetch()
    assert member.acknowledge((0, 0, ACCEPT)) == 0
    wait_published(broker)  # otherwise the fault may hit the background publication of a version
    with faults.armed("storage.round.before_write", OSError(errno.ENOSPC, "full")):
        assert member.acknowledge((1, 1, ACCEPT)) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert member.fetch() == [(1, 1, 1)]


@pytest.mark.parametrize(("level", "expected"), [("read_committed", [3]), ("read_uncommitted", [0, 1, 3, 5])])
def test_isolation_level_decides_about_aborted_and_open_transactions(raw, topic, join, level, expected):
    producer = TransactionalProducer(raw, "writer")
    producer.init()
    producer.produce((topic, 0, b"aborted", b"aborted"))
    producer.end(False)
    producer.produce((topic, 0, b"committed"))
    producer.end()
    producer.produce((topic, 0, b"open"))
    member = join(isolation_level=level)
    ranges = iter(lambda: member.fetch(max_records=1, share_acquire_mode=1), [])
    assert list(ranges) == [[(offset, offset, 1)] for offset in expected]


@pytest.mark.parametrize(("reset", "start"), [("earliest", 0), ("by_duration:PT1H", 1), ("latest", 2)])
def test_first_fetch_sets_the_start_offset(broker, raw, topic, join, *, reset, start):
    for age_ms in (7_200_000, 60_000):
        raw.produce(topic, jobs(1, timestamp_ms=broker.clock.now_ms() - age_ms))
    member = join(auto_offset_reset=reset)
    assert member.progress() == (-1, -1)
    member.fetch()
    assert member.progress() == (start, 2 - start)


@pytest.mark.parametrize(("level", "expected"), [("read_committed", [(1, 1, 1)]), ("read_uncommitted", [])])
def test_new_group_starts_before_an_open_transaction_only_with_read_committed(raw, topic, join, level, expected):
    raw.produce(topic, jobs(1))
    producer = TransactionalProducer(raw, "writer")
    producer.init()
    producer.produce((topic, 0, b"open"))
    member = join(auto_offset_reset="latest", isolation_level=level)
    assert member.fetch() == []
    producer.end()
    assert member.fetch(max_wait_ms=10_000 if expected else 0) == expected


def test_record_limit_of_the_group_divides_a_batch_among_unchanged_clients(raw, topic, join):
    raw.produce(topic, jobs(5))
    members = [join(acquire_mode="record_limit") for _ in range(3)]
    assert [member.fetch(max_records=2) for member in members] == [[(0, 1, 1)], [(2, 3, 1)], [(4, 4, 1)]]


def test_record_limit_sends_only_the_acquired_records_of_a_large_batch(raw, topic, join):
    raw.produce(topic, jobs(500))
    member = join(acquire_mode="record_limit")
    member.fetch(max_records=3)
    (partition,) = member.raw.ask(member.fetch_request(max_records=2), 2).responses[0].partitions
    assert [record.offset for record in decode_records(partition.records)] == [3, 4]


def test_retry_delay_doubles_up_to_its_limit_and_holds_up_no_other_job(broker, raw, topic, join):
    raw.produce(topic, jobs(1))
    member = join(retry_backoff_ms=100_000, retry_backoff_max_ms=500_000)
    member.fetch()
    for attempt, delay_ms in enumerate([100_000, 200_000, 400_000, 500_000], 1):
        member.acknowledge((0, 0, RELEASE))
        broker.clock.advance_ms(delay_ms - 40_000)
        raw.produce(topic, jobs(1))
        assert member.fetch() == [(attempt, attempt, 1)]
        start_waiting(broker, member, (attempt, attempt, ACCEPT))
        broker.clock.advance_ms(40_000)
        assert acquired_in(member.raw.receive()) == [(0, 0, attempt + 1)]


def test_retry_delay_follows_an_expired_lock_and_outlasts_a_restart(broker, raw, topic, join):
    raw.produce(topic, jobs(1))
    member = join(retry_backoff_ms=200_000)
    member.fetch()
    broker.clock.advance_ms(30_000)
    assert member.fetch() == []
    broker.kill()
    broker.restart()
    member = join()
    assert member.fetch() == []
    broker.clock.advance_ms(200_000)
    assert member.fetch() == [(0, 0, 2)]


async def test_rejected_and_expired_jobs_are_logged_without_a_fetch_and_counted_across_a_restart(
    broker, raw, topic, join, caplog
):
    raw.produce(topic, jobs(3))
    member = join()
    member.fetch()
    member.acknowledge((0, 2, REJECT, RELEASE, ACCEPT))
    raw.produce(topic, jobs(3))
    raw.delete_records(topic, 5)
    broker.clock.advance_ms(CHECK_INTERVAL_MS)
    wait_until(lambda: broker.metrics()["exactlog_share_expired_total"] == 3)

    assert broker.metrics()["exactlog_share_rejected_total"] == 1
    assert re.findall(r"skips offsets? ([\d to]+) of", caplog.text) == ["0", "1", "3 to 4"]
    broker.kill()
    broker.restart()
    async with adapters.connect(f"kafka://{broker.bootstrap_servers}") as client:
        failed = (await client.describe_group(member.group)).failed_jobs
    assert (failed.rejected, failed.exhausted, failed.expired) == (1, 0, 3)


@pytest.mark.parametrize(("level", "start"), [("read_committed", 4), ("read_uncommitted", 2)])
def test_markers_after_the_last_finished_job_do_not_expire_as_jobs(broker, raw, topic, join, *, level, start):
    producer = TransactionalProducer(raw, "writer")
    producer.init()
    for value in (b"done", b"aborted", b"waiting"):
        producer.produce((topic, 0, value))
        producer.end(value != b"aborted")
    member = join(isolation_level=level)
    assert member.fetch(max_records=1, share_acquire_mode=1) == [(0, 0, 1)]
    member.acknowledge((0, 0, ACCEPT))
    broker.clock.advance_ms(CHECK_INTERVAL_MS)
    wait_until(lambda: member.progress()[0] == start)
    raw.delete_records(topic, start)

    assert member.fetch(max_records=1, share_acquire_mode=1) == [(start, start, 1)]
    assert broker.metrics()["exactlog_share_expired_total"] == 0


def test_added_partition_is_assigned_and_read_from_its_start(raw, topic, join):
    member = join(auto_offset_reset="latest")
    epoch = member.heartbeat(0).member_epoch
    member.fetch()
    create_partitions(raw, growth(topic.name, 2))
    raw.produce(topic, jobs(3), partition=1)
    member.heartbeat(epoch)  # this response is lost
    member.partitions = member.heartbeat(epoch).assignment.topic_partitions[0].partitions
    assert member.fetch() == [(0, 2, 1)]


def test_partitions_take_turns(raw, join):
    topic = raw.create_topic(partitions=2)
    for index in (0, 0, 1, 1):
        raw.produce(topic, jobs(1), partition=index)
    member = join(topic)
    member.partitions = (0, 1)
    assert [member.fetch(max_records=1)[0][0] for _ in range(4)] == [0, 0, 1, 1]


def test_deleted_records_leave_the_window(raw, topic, join):
    raw.produce(topic, jobs(4))
    member = join()
    member.fetch()
    raw.delete_records(topic, 3)
    assert member.fetch((1, 3, RELEASE)) == [(3, 3, 2)]
    assert member.acknowledge((0, 0, ACCEPT)) == 0


def test_compacted_offsets_leave_the_window(broker, raw, join):
    topic = raw.create_topic("keyed", cleanup_policy="compact", segment_bytes=400)
    for number in range(30):
        raw.produce(topic, build_batch([NewRecord(b"job", b"%d" % min(number, 1), timestamp_ms=1)]))
    member = join(topic)
    ((first, last, _),) = member.fetch()
    member.acknowledge((first, last, RELEASE))
    broker.stop()
    compact_at(broker.data_dir, "topic=keyed-part=0")
    broker.restart()

    member = join(topic)
    delivered = []
    while ranges := member.fetch(max_records=1):
        delivered.append(ranges[0][0])
        member.acknowledge((*ranges[0][:2], ACCEPT))
    assert delivered == [record.offset for record in broker.records("keyed")]
    assert len(delivered) < 10
    assert member.progress() == (30, 0)


def test_recreated_topic_starts_afresh(broker, raw, topic, join):
    raw.produce(topic, jobs(2))
    member = join()
    member.fetch()
    start_waiting(broker, member, (0, 1, ACCEPT))
    raw.ask(DeleteTopicsRequest(topic_names=(topic.name,)), 5)
    assert member.raw.receive().responses[0].partitions[0].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    wait_until(lambda: broker.metrics()['exactlog_limit_usage_ratio{limit="share_partitions"}'] == 0)
    again = raw.create_topic(topic.name)
    raw.produce(again, jobs(1))
    assert join(again).fetch() == [(0, 0, 1)]


def test_group_id_has_one_type_until_the_group_is_deleted(raw, topic, join, caplog, monkeypatch):
    monkeypatch.setattr("exactlog.broker.rejection_log._rejections._logged", {})
    member = join()
    commit = replace(VALID_REQUESTS[ApiKey.OFFSET_COMMIT](topic, 9), group_id=member.group)
    delete = DeleteGroupsRequest(groups_names=(member.group,))
    assert raw.ask(commit, 9).topics[0].partitions[0].error_code == ErrorCode.GROUP_ID_NOT_FOUND
    assert raw.ask(delete, 2).results[0].error_code == ErrorCode.NON_EMPTY_GROUP
    member.heartbeat(-1)
    assert raw.ask(delete, 2).results[0].error_code == 0
    assert raw.ask(commit, 9).topics[0].partitions[0].error_code == 0
    assert member.heartbeat(0).error_code == ErrorCode.GROUP_ID_NOT_FOUND
    assert "A consumer group has this id" in caplog.text


@pytest.mark.parametrize("broker", [{"group.share.max.size": 1, "group.share.max.share.sessions": 1}], indirect=True)
def test_members_and_sessions_are_limited(raw, topic, join):
    join().fetch()
    late = ShareMember(raw, topic)
    assert late.heartbeat(0).error_code == ErrorCode.GROUP_MAX_SIZE_REACHED
    assert raw.ask(late.fetch_request(), 2).error_code == ErrorCode.SHARE_SESSION_LIMIT_REACHED


def test_partitions_of_all_sessions_are_limited(broker, raw, topic, join):
    def fill(node):  # real requests would take many seconds
        (session,) = node.services.groups.share_sessions.by_member.values()
        session.partitions = dict.fromkeys((topic.topic_id, index) for index in range(499_999))

    join().fetch()
    broker._query_node(fill)
    greedy = join()
    greedy.partitions = (0, 1)
    assert greedy.raw.ask(greedy.fetch_request(), 2).error_code == ErrorCode.SHARE_SESSION_LIMIT_REACHED
    raw.produce(topic, jobs(1))
    assert join().fetch() == [(0, 0, 1)]


def test_cluster_stores_nothing_for_share_groups_before_its_upgrade():
    with Cluster(size=1) as cluster:
        update_state(cluster._store, lambda record: replace(record, format=2))
        cluster.restart(1)
        with RawClient(int(cluster.address(cluster.leader).rpartition(":")[2])) as raw:
            member = ShareMember(raw, raw.create_topic())
            responses = (
                member.heartbeat(0),
                raw.ask(member.fetch_request(), 2),
                raw.ask(alter_share_offsets(member.group, member.topic, 0), 0),
                raw.ask(group_settings_request(member.group, delivery_count_limit=3), 1).responses[0],
            )
            assert {each.error_code for each in responses} == {ErrorCode.UNSUPPORTED_VERSION}
            upgrade_cluster(cluster._store)
            wait_until(lambda: member.heartbeat(0).error_code == 0)


def test_broker_without_share_groups_does_not_load_their_rules():
    program = "import sys; from exactlog.testing import Broker\nwith Broker(): print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert "exactlog.core.group.shard" in modules
    assert not {"exactlog.core.group.share.window", "exactlog.core.config.group_configs"} & set(modules)
