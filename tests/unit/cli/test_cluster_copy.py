"""`exactlog cluster copy-settings`, between two brokers."""

import pytest

from exactlog.cli.exit_codes import ExitCode
from exactlog.client.wire.admin import WireAdmin
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.testing import Broker

OPEN_WITH_ACLS = {"acl.enabled": True, "super.users": "User:ANONYMOUS"}


@pytest.fixture
def source(run):
    with Broker(config={"log.retention.ms": 123_000, **OPEN_WITH_ACLS}) as broker:
        options = ("--config", "cleanup.policy=compact", "--config", "segment.ms=60000", "-b", broker.bootstrap_servers)
        assert run("topic", "create", "orders", "-p", 3, *options).code == 0
        for topic in ("orders", "other"):
            acl = ("--principal", "User:app", "--operation", "read", "--topic", topic)
            assert run("acl", "add", *acl, "-b", broker.bootstrap_servers).code == 0
        yield broker


@pytest.fixture
def copy(run, source):
    def copy_to(target, *options):
        addresses = ("-b", source.bootstrap_servers, "--to", target.bootstrap_servers)
        return run("cluster", "copy-settings", "orders", *addresses, *options)

    return copy_to


def state_of(run, broker):
    """Return the topic's partition count and three settings, and the topics that have ACLs."""
    topic = run("topic", "describe", "orders", "-b", broker.bootstrap_servers).value
    configs = {each["name"]: each["value"] for each in topic["configs"]}
    acls = [each["resource"] for each in run("acl", "list", "-b", broker.bootstrap_servers).value]
    return len(topic["partitions"]), configs["cleanup.policy"], configs["retention.ms"], configs["segment.ms"], acls


def test_retention_compaction_and_acls_arrive_only_with_final_and_stay(run, copy):
    with Broker(config=OPEN_WITH_ACLS) as target:
        assert copy(target, "--dry-run").value
        assert run("topic", "list", "-b", target.bootstrap_servers).value == []
        assert copy(target).code == 0
        assert state_of(run, target) == (3, "delete", "-1", "60000", [])
        assert copy(target, "--final").code == 0
        assert state_of(run, target) == (3, "compact", "123000", "60000", ["orders"])
        assert copy(target, "--final").value == []
        assert copy(target).code == 0
        assert state_of(run, target) == (3, "compact", "123000", "60000", ["orders"])


def test_topic_that_exists_on_the_target_keeps_all_records_until_final(run, copy):
    with Broker(config=OPEN_WITH_ACLS) as target:
        options = ("--config", "retention.ms=1000", "-b", target.bootstrap_servers)
        assert run("topic", "create", "orders", "-p", 3, *options).code == 0
        assert copy(target).code == 0
        assert state_of(run, target) == (3, "delete", "-1", "60000", [])


def test_target_without_an_authorizer_or_with_other_partitions_is_not_changed(run, copy):
    with Broker() as target:
        assert copy(target).code == ExitCode.USAGE
        assert run("topic", "list", "-b", target.bootstrap_servers).value == []
        target.create_topic("orders", partitions=2)
        assert "3 partitions" in copy(target, "--no-acls").err


def test_source_is_rejected_as_its_own_target(source, copy):
    assert copy(source).code == ExitCode.USAGE


def test_setting_that_the_target_rejects_is_reported_and_the_others_are_copied(run, copy, monkeypatch):
    alter = WireAdmin.alter_topic_configs

    async def reject_segment_ms(admin, name, changes):
        if "segment.ms" in changes:
            raise KafkaError(ErrorCode.INVALID_CONFIG)
        await alter(admin, name, changes)

    monkeypatch.setattr(WireAdmin, "alter_topic_configs", reject_segment_ms)
    with Broker(config=OPEN_WITH_ACLS) as target:
        ran = copy(target, "--final")
        assert (ran.code, "segment.ms=60000" in ran.err) == (ExitCode.PARTLY_DONE, True)
        assert state_of(run, target) == (3, "compact", "123000", "604800000", ["orders"])
