"""The warning about a lookup topic that deletes its records."""

import shlex

import pytest

from exactlog.cli.main import main
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.lookup_retention import retention_warning
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.testing import Broker
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with
from tests.support.waiting import wait_until

DELETING = {
    "by-age": {"retention.ms": 86_400_000},
    "by-size": {"retention.ms": -1, "retention.bytes": 1 << 30},
    "both-policies": {"cleanup.policy": "compact,delete", "retention.ms": 86_400_000},
}
KEEPING = {"default": {}, "unlimited": {"retention.ms": -1}, "compacted": {"cleanup.policy": "compact"}}


def warning_of(topic, where):
    return retention_warning(parse_read_options(where), TopicPartition(topic, 0))


@pytest.mark.parametrize("source", ["bootstrap", "path"])
def test_only_a_deleting_topic_gets_a_warning_and_its_command_ends_it(tmp_path, source):
    with Broker(tmp_path) as broker:
        where = {source: broker.bootstrap_servers if source == "bootstrap" else str(tmp_path)}
        for topic, config in (DELETING | KEEPING).items():
            broker.create_topic(topic, config=config)
            broker.produce(topic, "Oslo", key="ana")

        assert [topic for topic in DELETING | KEEPING if warning_of(topic, where)] == list(DELETING)

        for topic in DELETING:
            _, *arguments = shlex.split(warning_of(topic, where).split("`")[1])
            assert main(arguments if source == "bootstrap" else [*arguments, "-b", broker.bootstrap_servers]) == 0
        wait_until(lambda: not any(warning_of(topic, where) for topic in DELETING))


def test_user_who_may_not_read_the_settings_is_told_what_to_grant():
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker:
        broker.create_topic("customers")
        authorizer.deny(Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC)

        assert "needs describe-configs" in warning_of("customers", {"bootstrap": broker.bootstrap_servers})
