"""`exactlog cluster copy-settings` against Apache Kafka, whose state librdkafka's admin client reads."""

import json
from contextlib import ExitStack

import pytest
from confluent_kafka import admin

from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.main import main
from exactlog.testing import Broker
from tests.peers.apache_kafka import ApacheKafka
from tests.peers.gate import skip_without_peer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.peer

WAIT_S = 60
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
OWN_SETTINGS = {
    "cleanup.policy": "compact,delete",
    "compression.type": "zstd",
    "message.timestamp.type": "LogAppendTime",
    "min.cleanable.dirty.ratio": "0.25",
    "segment.ms": "60000",
}
TOO_SMALL_FOR_KAFKA = {"segment.bytes": "1000"}
ACLS = (
    ("--operation", "read", "--topic", "orders"),
    ("--operation", "write", "--topic", "other"),
    ("--operation", "read", "--group", "billing"),
)


def settings_of(client, topic, keys):
    (described,) = client.describe_configs([admin.ConfigResource("topic", topic)]).values()
    entries = described.result(WAIT_S)
    return {key: entries[key].value for key in keys}


def acls_of(client):
    anything = (admin.ResourcePatternType.ANY, None, None, admin.AclOperation.ANY, admin.AclPermissionType.ANY)
    found = client.describe_acls(admin.AclBindingFilter(admin.ResourceType.ANY, None, *anything)).result(WAIT_S)
    return sorted((each.restype.name, each.name, each.principal, each.operation.name) for each in found)


def test_kafka_gets_the_partitions_settings_and_acls_and_a_rejected_setting_is_reported(capsys):
    with ExitStack() as stack:
        with skip_without_peer():
            kafka = stack.enter_context(ApacheKafka(properties=AUTHORIZER))
        config = {"log.retention.ms": 123_000, "acl.enabled": True, "super.users": "User:ANONYMOUS"}
        source = ("-b", stack.enter_context(Broker(config=config)).bootstrap_servers)
        client = admin.AdminClient({"bootstrap.servers": kafka.bootstrap_servers, "log_level": 0})
        for topic, settings in (("orders", OWN_SETTINGS), ("other", OWN_SETTINGS | TOO_SMALL_FOR_KAFKA)):
            options = [f"--config={key}={value}" for key, value in settings.items()]
            assert main(["topic", "create", topic, "-p", "3", *options, *source]) == 0
        for acl in ACLS:
            assert main(["acl", "add", "--principal", "User:app", *acl, *source]) == 0

        def copy(*arguments):
            capsys.readouterr()
            code = main(["cluster", "copy-settings", *arguments, *source, "--to", kafka.bootstrap_servers, "--json"])
            return code, json.loads(capsys.readouterr().out)

        assert copy("orders")[0] == 0
        moving = {"cleanup.policy": "delete", "message.timestamp.type": "CreateTime", "retention.ms": "-1"}
        wait_until(lambda: settings_of(client, "orders", OWN_SETTINGS | moving) == OWN_SETTINGS | moving)
        assert len(client.list_topics(timeout=WAIT_S).topics["orders"].partitions) == 3
        assert acls_of(client) == []

        assert copy("orders", "--final")[0] == 0
        final = OWN_SETTINGS | {"retention.ms": "123000"}
        wait_until(lambda: settings_of(client, "orders", final) == final)
        expected = [("GROUP", "billing", "User:app", "READ"), ("TOPIC", "orders", "User:app", "READ")]
        wait_until(lambda: acls_of(client) == expected)
        assert copy("orders", "--final") == (0, [])
        assert [step["change"].partition(",")[0] for step in copy("orders")[1]] == ["none"]

        code, steps = copy("other", "--final")
        rejected = [step["change"] for step in steps if step["error"]]
        assert (code, rejected) == (ExitCode.PARTLY_DONE, ["segment.bytes=1000"])
        wait_until(lambda: settings_of(client, "other", final) == final)
