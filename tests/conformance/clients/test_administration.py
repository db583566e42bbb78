"""Topic administration with each client's admin API, and automatic topic creation."""

import pytest

from tests.conformance.clients.client_interface import Received, Sent, refused


@pytest.mark.needs("create_topic")
def test_topic_is_created_listed_described_and_deleted(client, new_name, found):
    client.create_topic(new_name, partitions=3, config={"retention.ms": "12345", "cleanup.policy": "compact"})

    assert found(lambda: client.partition_counts().get(new_name) == 3)
    settings = client.settings(new_name)
    assert (settings["retention.ms"], settings["cleanup.policy"]) == ("12345", "compact")
    assert settings["segment.bytes"] == "1073741824"

    client.delete_topic(new_name)
    assert found(lambda: new_name not in client.partition_counts())


@pytest.mark.needs("create_topic")
def test_creating_an_existing_topic_is_rejected(client, topic):
    client.produce(topic, [Sent(b"v")])

    with refused("TOPIC_ALREADY_EXISTS"):
        client.create_topic(topic, partitions=5)

    assert client.partition_counts()[topic] == 1
    assert client.ends(topic) == (0, 1)


@pytest.mark.needs("create_topic")
def test_deleted_topic_can_be_recreated_and_is_empty(client, topic, found):
    client.produce(topic, [Sent(b"old")] * 5, idempotent=True)
    client.delete_topic(topic)

    client.create_topic(topic, partitions=2)

    assert found(lambda: client.partition_counts().get(topic) == 2)
    assert client.ends(topic) == (0, 0)
    assert client.produce(topic, [Sent(b"new")], idempotent=True) == [0]


@pytest.mark.needs("delete_records")
def test_delete_records_keeps_the_records_from_the_offset_on(client, topic):
    client.produce(topic, [Sent(b"%d" % index) for index in range(5)])

    assert client.delete_records(topic, 3) == 3

    assert client.ends(topic) == (3, 5)
    assert [record.value for record in client.consume(topic, 3, 2)] == [b"3", b"4"]
    with refused("OFFSET_OUT_OF_RANGE"):
        client.consume(topic, 2, 1)


@pytest.mark.needs("delete_records")
def test_offsets_continue_after_all_records_are_deleted(client, topic):
    client.produce(topic, [Sent(b"old")] * 5)
    high_watermark = -1

    assert client.delete_records(topic, high_watermark) == 5

    assert client.ends(topic) == (5, 5)
    assert client.produce(topic, [Sent(b"new")]) == [5]


@pytest.mark.needs("delete_records")
def test_delete_records_past_the_end_is_rejected(client, topic):
    client.produce(topic, [Sent(b"v")])

    with refused("OFFSET_OUT_OF_RANGE"):
        client.delete_records(topic, 2)
    assert client.ends(topic) == (0, 1)


@pytest.mark.needs("produce")
def test_produce_to_an_unknown_topic_creates_it(client, new_name):
    sent = Sent(b"first", b"k")

    assert client.produce(new_name, [sent]) == [0]

    assert client.partition_counts()[new_name] == 1
    assert client.consume(new_name, 0, 1) == [Received(0, sent.value, sent.key, (), sent.timestamp_ms)]


def chosen(settings):
    return settings["retention.ms"], settings["max.message.bytes"]


@pytest.mark.needs("alter_settings", "incremental settings")
def test_setting_can_be_changed_and_reset_to_its_default(client, new_name, found):
    client.create_topic(new_name, config={"cleanup.policy": "compact"})
    default = client.settings(new_name)["retention.ms"]

    client.alter_settings(new_name, {"retention.ms": "12345", "max.message.bytes": "20000"})
    assert found(lambda: chosen(client.settings(new_name)) == ("12345", "20000"))
    assert client.settings(new_name)["cleanup.policy"] == "compact"  # omitted settings are unchanged

    client.alter_settings(new_name, {"retention.ms": None})
    assert found(lambda: chosen(client.settings(new_name)) == (default, "20000"))


@pytest.mark.needs("alter_settings")
def test_changed_setting_takes_effect(client, topic, found):
    client.alter_settings(topic, {"max.message.bytes": "1000"})

    assert found(lambda: client.settings(topic)["max.message.bytes"] == "1000")
    with pytest.raises(Exception, match=r"(?i)too.?large|larger"):
        raise_first(client.produce(topic, [Sent(bytes(range(256)) * 10)]))
    assert client.ends(topic) == (0, 0)


def raise_first(offsets):
    """Raise the first result, because confluent-kafka returns the error instead of an offset."""
    raise RuntimeError(offsets[0])


@pytest.mark.needs("alter_settings")
def test_invalid_setting_is_rejected(client, topic):
    before = client.settings(topic)

    for name, value in {"retention.ms": "soon", "segment.bytes": "-7"}.items():
        with refused("INVALID_CONFIG"):
            client.alter_settings(topic, {name: value})

    assert client.settings(topic) == before


@pytest.mark.needs("create_partitions")
def test_added_partitions_accept_records(client, topic, found):
    client.produce(topic, [Sent(b"before")])

    client.create_partitions(topic, 3)

    assert found(lambda: client.partition_counts()[topic] == 3)
    assert client.produce(topic, [Sent(b"after", partition=2)]) == [0]
    assert client.ends(topic, partition=0) == (0, 1)
    assert [record.value for record in client.consume(topic, 0, 1, partition=2)] == [b"after"]


@pytest.mark.needs("create_partitions")
def test_create_partitions_rejects_a_count_that_is_not_higher(client, new_name):
    client.create_topic(new_name, partitions=3)

    for count in (3, 2):
        with refused("INVALID_PARTITIONS"):
            client.create_partitions(new_name, count)

    assert client.partition_counts()[new_name] == 3


@pytest.mark.needs("create_topic")
def test_invalid_topic_name_is_rejected(client):
    with refused("INVALID_TOPIC_EXCEPTION"):
        client.create_topic("not/valid")


@pytest.mark.needs("delete_topic")
def test_deleting_a_missing_topic_is_rejected(client, new_name):
    with refused("UNKNOWN_TOPIC_OR_PARTITION"):
        client.delete_topic(new_name)


@pytest.mark.needs("describe_cluster")
def test_cluster_has_one_broker_at_the_bootstrap_address(client, control, bootstrap_servers):
    cluster = client.describe_cluster()

    assert cluster["brokers"] == [bootstrap_servers]
    assert cluster == control.describe_cluster()


@pytest.mark.needs("log_sizes")
def test_log_size_is_reported_per_partition(client, new_name):
    client.create_topic(new_name, partitions=2)
    client.produce(new_name, [Sent(bytes(10_000), partition=1)])

    sizes = client.log_sizes(new_name)

    assert sizes.keys() == {0, 1}
    assert sizes[0] < 1_000
    assert 10_000 < sizes[1] - sizes[0] < 11_000


@pytest.mark.needs("list_offset")
def test_offsets_are_listed_by_every_specification(client, topic):
    client.produce(topic, [Sent(b"v", timestamp_ms=ms) for ms in (1_000, 9_000, 5_000)])

    assert client.list_offset(topic, "earliest")[0] == 0
    assert client.list_offset(topic, "latest")[0] == 3
    assert client.list_offset(topic, "max_timestamp") == (1, 9_000)


@pytest.mark.needs("list_offset", "tiers")
def test_untiered_log_has_a_local_start_and_no_tiered_offset(client, topic):
    client.produce(topic, [Sent(b"v")] * 3)

    assert client.list_offset(topic, "earliest_local")[0] == 0
    assert client.list_offset(topic, "latest_tiered")[0] == -1


@pytest.mark.needs("producers")
def test_producers_of_a_partition_are_described(client, topic):
    client.produce(topic, [Sent(b"v")] * 3, idempotent=True)

    ((_, epoch, last_sequence),) = client.producers(topic)

    assert (epoch, last_sequence) == (0, 2)
