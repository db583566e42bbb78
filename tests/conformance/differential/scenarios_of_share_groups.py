"""Valid requests and scenarios for share groups (KIP-932) and group settings."""

from msgspec.structs import replace

from exactlog.core.config.group_configs import GroupConfig
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from exactlog.core.protocol.messages.delete_groups import DeleteGroupsRequest
from exactlog.core.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from exactlog.core.protocol.messages.list_groups import ListGroupsRequest
from exactlog.core.protocol.messages.share_group_describe import ShareGroupDescribeRequest
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import iter_headers
from exactlog.core.record.record_format import decode_records
from tests.conformance.differential.scenario import scenario
from tests.conformance.differential.scenarios_of_consumer_groups import assignable_topic
from tests.conformance.differential.valid import valid
from tests.support.job_queues import COPY, ENABLE, LETTER_TOPIC, settings_request
from tests.support.raw_client import batch_of, fetch_request
from tests.support.raw_shares import (
    ACCEPT,
    GAP,
    KAFKA_DEFAULTS,
    REJECT,
    RELEASE,
    RENEW,
    ShareMember,
    acquired_in,
    alter_share_offsets,
    delete_share_offsets,
    describe_share_offsets,
    group_settings_request,
)
from tests.support.valid_requests import VALID_REQUESTS

OWN_SETTINGS = ("share.acquire.mode", "share.retry.backoff.ms", "share.retry.backoff.max.ms")
WAIT_MS = 3_000
"""Kafka loads a share partition in the background, so a fetch that expects records must be able to wait."""


def _use_kafkas_defaults(peer, group):
    """Set the keys whose defaults differ. Apache Kafka rejects those that it does not have."""
    shared = {key: value for key, value in KAFKA_DEFAULTS.items() if key not in OWN_SETTINGS}
    assert peer.quietly(settings_request(group, shared)).responses[0].error_code == 0
    peer.quietly(settings_request(group, KAFKA_DEFAULTS))


def _ready_member(peer, *batches):
    """Return a member that has not joined, of a group that starts at offset 0 of a new topic."""
    topic = assignable_topic(peer)
    for size in batches:
        peer.produce(topic, batch_of(*[b"job"] * size))
    member = ShareMember(None, topic, group=peer.name("group"), member_id="one")
    _use_kafkas_defaults(peer, member.group)
    assert peer.quietly(alter_share_offsets(member.group, topic, 0)).error_code == 0
    return member


def _holder(peer):
    """Return a member that holds the offsets 0 to 3."""
    member = _ready_member(peer, 4)
    assert acquired_in(peer.quietly(member.fetch_request(max_wait_ms=WAIT_MS))) == [(0, 3, 1)]
    return member


def _other(member):
    return ShareMember(None, member.topic, group=member.group, member_id="two")


def _settings_of(group, *keys):
    resource = DescribeConfigsResource(resource_type=32, resource_name=group, configuration_keys=keys)
    return DescribeConfigsRequest(resources=(resource,))


def _configure(peer, group, name, value):
    peer.ask(group_settings_request(group, **{name: value}))
    describe = _settings_of(group, f"share.{name.replace('_', '.')}")
    peer.until(lambda: peer.quietly(describe).results[0].configs[0].value == value)


@valid(ApiKey.SHARE_GROUP_HEARTBEAT, fresh=True)
def _heartbeat(peer):
    return _ready_member(peer).heartbeat_request(0)


@valid(ApiKey.SHARE_GROUP_DESCRIBE)
def _describe(peer):
    member = _ready_member(peer)
    peer.quietly(member.heartbeat_request(0))
    return ShareGroupDescribeRequest(group_ids=(member.group,))


@valid(ApiKey.SHARE_FETCH, fresh=True)
def _fetch(peer):
    member = _holder(peer)
    peer.produce(member.topic, batch_of(b"next"))
    return member.fetch_request((0, 3, ACCEPT), max_wait_ms=100)


@valid(ApiKey.SHARE_ACKNOWLEDGE, fresh=True)
def _acknowledge(peer):
    return _holder(peer).acknowledge_request((0, 3, ACCEPT))


@valid(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS)
def _describe_offsets(peer):
    member = _holder(peer)
    peer.quietly(member.acknowledge_request((0, 0, ACCEPT), (2, 2, REJECT)))
    return describe_share_offsets(member.group, member.topic)


@valid(ApiKey.ALTER_SHARE_GROUP_OFFSETS)
def _alter_offsets(peer):
    member = _ready_member(peer, 4)
    return alter_share_offsets(member.group, member.topic, 2)


@valid(ApiKey.DELETE_SHARE_GROUP_OFFSETS, fresh=True)
def _delete_offsets(peer):
    member = _ready_member(peer)
    return delete_share_offsets(member.group, member.topic)


@scenario(ApiKey.SHARE_GROUP_HEARTBEAT)
def _life_of_a_share_group(peer):
    member = _ready_member(peer)
    epoch = peer.ask(member.heartbeat_request(0)).member_epoch
    peer.ask(member.heartbeat_request(epoch))
    peer.ask(member.heartbeat_request(epoch + 5))
    peer.ask(_other(member).heartbeat_request(epoch))
    peer.ask(ListGroupsRequest(types_filter=("share",)))
    peer.ask(DeleteGroupsRequest(groups_names=(member.group,)), 2)
    peer.ask(alter_share_offsets(member.group, member.topic, 0))
    peer.ask(delete_share_offsets(member.group, member.topic))
    peer.ask(member.heartbeat_request(-1))
    peer.ask(DeleteGroupsRequest(groups_names=(member.group,)))
    peer.ask(ShareGroupDescribeRequest(group_ids=(member.group,)))


@scenario(ApiKey.SHARE_GROUP_HEARTBEAT)
def _a_group_has_one_type(peer):
    member = _ready_member(peer)
    for key in (ApiKey.JOIN_GROUP, ApiKey.CONSUMER_GROUP_HEARTBEAT, ApiKey.OFFSET_COMMIT, ApiKey.OFFSET_DELETE):
        request = VALID_REQUESTS[key](member.topic, APIS[key].versions.highest)
        peer.ask(replace(request, group_id=member.group))
    member.group = peer.member(peer.name("classic")).group
    peer.ask(member.heartbeat_request(0))
    peer.ask(alter_share_offsets(member.group, member.topic, 0))


@scenario(ApiKey.SHARE_GROUP_HEARTBEAT)
def _group_settings(peer):
    group = peer.name("group")
    _use_kafkas_defaults(peer, group)
    _configure(peer, group, "auto_offset_reset", "by_duration:P1DT2H")
    peer.ask(_settings_of(group, *(key.name for key in GroupConfig.declared_keys if key.name not in OWN_SETTINGS)))
    for name, value in (
        ("auto_offset_reset", "none"),
        ("auto_offset_reset", "by_duration:1h"),
        ("isolation_level", "serializable"),
        ("record_lock_duration_ms", 1_000),
        ("delivery_count_limit", 11),
        ("delivery_count_limit", "many"),
        ("no_such_key", 1),
    ):
        peer.ask(group_settings_request(group, **{name: value}))


@scenario(ApiKey.SHARE_GROUP_HEARTBEAT)
def _dead_letter_settings(peer):
    group = peer.name("group")
    for name in ("dlq.missing", "no-prefix", "dlq.not a name", "__internal", ""):
        peer.ask(settings_request(group, {LETTER_TOPIC: name}))
    for value in ("TRUE", "yes", ""):
        peer.ask(settings_request(group, {COPY: value}))


@scenario(ApiKey.SHARE_GROUP_HEARTBEAT)
def _dead_letters(peer):
    for copy in ("true", "false"):
        peer.begin(f"dead letters with copy={copy}")
        _compare_dead_letters(peer, copy)


def _compare_dead_letters(peer, copy):
    def read():
        content = peer.quietly(fetch_request(topic, 0), 12).responses[0].partitions[0].records or b""
        return [record for position, _ in iter_headers(content) for record in decode_records(content, position)]

    member = _ready_member(peer)
    enabled = CreatableTopicConfig(name=ENABLE, value="true")
    wanted = CreatableTopic(name=f"dlq.{member.topic.name}", num_partitions=1, replication_factor=1, configs=(enabled,))
    (topic,) = peer.quietly(CreateTopicsRequest(topics=(wanted,), timeout_ms=30_000)).topics
    assert topic.error_code == 0, topic
    peer.wait_for_partitions(topic, 1)
    peer.ask(settings_request(member.group, {LETTER_TOPIC: topic.name, COPY: copy}))
    _configure(peer, member.group, "delivery_count_limit", "2")
    jobs = [NewRecord(value, b"key", (("trace", b"7"),), 1_700_000_000_000) for value in (b"invalid", b"failing")]
    peer.produce(member.topic, build_batch(jobs))
    for acknowledgement in (0, 1, REJECT, RELEASE), (1, 1, RELEASE):
        peer.until(lambda: acquired_in(peer.quietly(member.fetch_request(max_wait_ms=WAIT_MS))))
        peer.ask(member.acknowledge_request(acknowledgement))
    peer.until(lambda: len(read()) == 2)
    for letter in sorted(read(), key=lambda each: dict(each.headers)["__dlq.errors.offset"]):
        order = " ".join(name for name, _ in letter.headers if name.startswith("__dlq."))
        peer.take_down("letter", {"key": letter.key, "value": letter.value, "order": order, **dict(letter.headers)})
    peer.delete_topic(topic)


@scenario(ApiKey.SHARE_FETCH, "2+")
def _record_limits(peer):
    member = _ready_member(peer, 10, 2)
    peer.ask(member.fetch_request(max_records=3, share_acquire_mode=1, max_wait_ms=WAIT_MS))
    peer.ask(_other(member).fetch_request(max_records=2, max_wait_ms=WAIT_MS))


@scenario(ApiKey.SHARE_FETCH)
def _batches_beyond_the_lock_limit(peer):
    for sizes in ((200,), (60, 60, 60)):
        peer.begin(f"batches of {sizes[0]} beyond the lock limit")
        member = _ready_member(peer, *sizes)
        _configure(peer, member.group, "partition_max_record_locks", "100")
        response = peer.quietly(member.fetch_request(max_records=200, max_wait_ms=WAIT_MS))
        peer.take_down("acquired", acquired_in(response))


@scenario(ApiKey.SHARE_FETCH)
def _delivery_limit(peer):
    member = _ready_member(peer, 1)
    for _ in range(5):
        peer.ask(member.fetch_request(max_wait_ms=WAIT_MS))
        peer.ask(member.acknowledge_request((0, 0, RELEASE)))
    peer.ask(member.fetch_request())


@scenario(ApiKey.SHARE_ACKNOWLEDGE)
def _verdicts(peer):
    member = _holder(peer)
    other = _other(member)
    peer.quietly(other.fetch_request())
    peer.ask(other.acknowledge_request((0, 0, ACCEPT)))
    peer.ask(member.acknowledge_request((0, 3, ACCEPT, RELEASE, REJECT, GAP)))
    for offset in range(3):
        peer.ask(member.acknowledge_request((offset, offset, ACCEPT)))
    peer.ask(other.fetch_request(max_wait_ms=WAIT_MS))
    peer.ask(other.acknowledge_request((1, 1, ACCEPT), share_session_epoch=-1))
    peer.ask(other.acknowledge_request((1, 1, ACCEPT)))


@scenario(ApiKey.SHARE_ACKNOWLEDGE, "2+")
def _renewals(peer):
    member = _holder(peer)
    peer.ask(member.acknowledge_request((0, 3, RENEW)))
    peer.ask(member.acknowledge_request((0, 3, RENEW), is_renew_ack=True))
    peer.ask(member.fetch_request((0, 3, RENEW), is_renew_ack=True, max_records=0, max_bytes=0))
    _configure(peer, member.group, "renew_acknowledge_enable", "false")
    peer.ask(member.acknowledge_request((0, 3, RENEW), is_renew_ack=True))
