"""An id never stands for two schemas, and the topic that holds them cannot be lost by accident.

Schemas are registered after restores, copies, compactions and failovers.
"""

import asyncio
import shutil

import pytest

from exactlog.backup import create_backup, restore_backup
from exactlog.client import connect
from exactlog.cluster.admin import detach_directory
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.testing import Broker, Cluster
from tests.cluster.support import FAST
from tests.registry.support import Api, produce, record
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.waiting import wait_until

pytestmark = pytest.mark.xdist_group("registry")

OLD_KEY = b'{"subject":"old","version":1,"magic":1,"keytype":"SCHEMA"}'
OLD_VALUE = b'{"subject":"old","version":1,"id":41,"schema":"\\"string\\"","deleted":false}'
RULES = b'{"domainRules":[{"name":"hide","kind":"TRANSFORM","type":"ENCRYPT"}]}'
EAGER = {"segment.bytes": "14", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}


def register_in(directory, *names):
    with Broker(directory, registry=True) as broker:
        return [Api(broker.registry_url).register(name, record(name)) for name in names]


def with_client(broker, work):
    async def run():
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            return await work(client)

    return asyncio.run(run())


def compact_away(broker, text):
    """Compact `_schemas` until no record contains the text."""
    with_client(broker, lambda client: client.alter_topic_configs("_schemas", EAGER))
    api = Api(broker.registry_url)

    def is_gone():
        api("PUT", "/config", {"compatibility": "BACKWARD"})  # starts a segment, so that the others can be compacted
        broker.clock.advance_ms(20_000)
        return text not in api("GET", "/api/v1/topics/_schemas/partitions/0/records").text

    wait_until(is_gone)


def test_restored_backup_skips_the_ids_of_the_lost_history(tmp_path):
    backup = (tmp_path / "backup").as_uri()
    assert register_in(tmp_path / "data", "kept") == [1]
    create_backup(backup, tmp_path / "data")
    assert register_in(tmp_path / "data", "lost") == [2]

    restore_backup(backup, tmp_path / "restored")

    kept, new, following = register_in(tmp_path / "restored", "kept", "new", "following")
    assert (kept, new > 100_000, following) == (1, True, new + 1)


@pytest.mark.slow
def test_two_restores_of_a_backup_without_schemas_share_no_id(tmp_path):
    backup = (tmp_path / "backup").as_uri()
    register_in(tmp_path / "data")
    create_backup(backup, tmp_path / "data")
    for directory in ("first", "second"):
        restore_backup(backup, tmp_path / directory)

    ids = [register_in(tmp_path / directory, directory)[0] for directory in ("data", "first", "second")]

    assert len(set(ids)) == 3


@pytest.mark.slow
def test_copy_of_the_directory_skips_the_ids_of_the_original(tmp_path):
    register_in(tmp_path / "data", "kept")
    shutil.copytree(tmp_path / "data", tmp_path / "copy")

    assert register_in(tmp_path / "copy", "new")[0] > 100_000 + register_in(tmp_path / "data", "lost")[0]


@pytest.mark.slow
def test_deleting_the_startup_stamp_reports_a_rollback(tmp_path):
    register_in(tmp_path, "kept")
    (tmp_path / "startup.stamp").unlink()

    assert register_in(tmp_path, "new")[0] > 100_000


@pytest.mark.slow
def test_id_of_a_deleted_schema_is_not_reused_after_compaction_and_a_crash():
    with Broker(registry=True) as broker:
        api = Api(broker.registry_url)
        assert [api.register(name, record(name)) for name in ("kept", "purged")] == [1, 2]
        api.purge("purged")
        compact_away(broker, "purged")

        broker.kill()
        broker.restart()

        assert api.get("/subjects?deleted=true") == ["kept"]
        assert api.register("new", record("new")) == 3


@pytest.mark.slow
def test_topic_of_another_registry_is_adopted_and_its_deleted_schemas_stay_deleted(tmp_path):
    with Broker(tmp_path, config=KAFKA_EXPIRY) as broker:
        broker.create_topic("_schemas", config={"retention.ms": 60_000})
        records = [NewRecord(OLD_VALUE, OLD_KEY), NewRecord(b"junk", b"junk"), NewRecord(None, b'{"keytype":"NOOP"}')]
        assert produce(broker, "_schemas", *records).error_code == 0
    with Broker(tmp_path, registry=True) as broker:
        api = Api(broker.registry_url)
        assert api.register("old", {"type": "string"}) == 41
        topic = with_client(broker, lambda client: client.describe_topic("_schemas"))
        assert {each.name: each.value for each in topic.configs}["cleanup.policy"] == "compact"
        with_client(broker, lambda client: client.alter_topic_configs("_schemas", {"retention.ms": "-1"}))
        api.purge("old")
        compact_away(broker, "SCHEMA")

        broker.restart()

        assert (api.get("/subjects?deleted=true"), api.register("new", record("new"))) == ([], 42)


@pytest.mark.slow
@pytest.mark.parametrize(("rules", "later", "status"), [(RULES, [], 500), (RULES, [None], 404), (b"{}", [], 200)])
def test_adopted_schema_is_not_served_without_its_rules(tmp_path, rules, later, status):
    with Broker(tmp_path, config=KAFKA_EXPIRY) as broker:
        broker.create_topic("_schemas")
        values = [OLD_VALUE[:-1] + b',"ruleSet":' + rules + b"}", *later]
        assert produce(broker, "_schemas", *(NewRecord(value, OLD_KEY) for value in values)).error_code == 0

    with Broker(tmp_path, registry=True) as broker:
        response = Api(broker.registry_url)("GET", "/schemas/ids/41")

    assert (response.status, "has a rule set" in response.text) == (status, status == 500)


@pytest.mark.parametrize(
    "change",
    [
        lambda client: client.delete_topic("_schemas"),
        lambda client: client.create_partitions("_schemas", 2),
        lambda client: client.delete_records({TopicPartition("_schemas", 0): 1}),
        lambda client: client.alter_topic_configs("_schemas", {"cleanup.policy": "compact,delete"}),
        lambda client: client.alter_topic_configs("_schemas", {"cleanup.policy": None}),
        lambda client: client.alter_topic_configs("_schemas", {"retention.ms": "1"}),
    ],
    ids=["delete", "grow", "trim", "policy", "default-policy", "retention"],
)
def test_client_cannot_change_the_topic(broker, api, name, change):
    api.register(name, record(name))

    with pytest.raises(ExactlogError) as raised:
        with_client(broker, change)

    assert raised.value.kafka_error in {ErrorCode.INVALID_TOPIC_EXCEPTION, ErrorCode.POLICY_VIOLATION}


def test_client_cannot_write_to_the_topic_and_lists_omit_it(broker, api, name):
    api.register(name, record(name))

    assert produce(broker, "_schemas", NewRecord(OLD_VALUE, OLD_KEY)).error_code == ErrorCode.INVALID_TOPIC_EXCEPTION
    assert api("POST", "/api/v1/topics/_schemas/records", {"records": [{"key": "a"}]}).status == 400
    assert "_schemas" not in [each.name for each in with_client(broker, lambda client: client.list_topics())]


@pytest.mark.slow
def test_followers_serve_the_registry_and_a_failover_continues_the_ids(tmp_path):
    with Cluster(config=FAST | {"schema.registry.enable": True}, http=True) as cluster:
        leader = cluster.leader
        first, second = (Api(cluster.http_url(each)) for each in (1, 2, 3) if each != leader)
        assert [first.register("dir/kept", record("kept")), second.register("purged", record("purged"))] == [1, 2]
        first.purge("purged")
        assert second.try_register("dir/kept", record("kept", a="int")).error == 40901

        cluster.kill(leader)

        def is_registered():
            reply = first.try_register("new", record("new"))
            assert reply.status == 200 or reply.error in {50003, 50004, 503}
            return reply.status == 200

        wait_until(is_registered)
        assert [(each["subject"], each["id"]) for each in second.get("/schemas")] == [("dir/kept", 1), ("new", 3)]

        cluster.stop(survivor := cluster.leader)
        shutil.copytree(cluster.data_dir(survivor), tmp_path / "detached")
    node_id = detach_directory(tmp_path / "detached", None)
    with Broker(tmp_path / "detached", registry=True, config={"node.id": node_id}) as broker:
        assert Api(broker.registry_url).register("after", record("after")) > 100_000


@pytest.mark.slow
def test_deposed_leader_reports_an_unknown_outcome_in_the_registrys_format():
    with Cluster(config=FAST | {"schema.registry.enable": True}, http=True) as cluster:
        api = Api(cluster.http_url(leader := cluster.leader))
        api.register("first", record("first"))
        cluster.isolate(leader)

        assert api.try_register("second", record("second")).error in {50001, 50002, 50003, 50004, 503}


@pytest.mark.slow
def test_follower_without_a_leader_responds_with_a_retriable_error():
    with Cluster(config=FAST | {"schema.registry.enable": True}, http=True) as cluster:
        follower = next(each for each in (1, 2, 3) if each != cluster.leader)
        cluster.isolate(follower)

        assert Api(cluster.http_url(follower))("GET", "/schemas/ids/1").error in {50003, 50004}
