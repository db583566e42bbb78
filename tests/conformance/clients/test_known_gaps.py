"""The compatibility page lists every client API that the broker does not serve, and clients get the right errors."""

import re

import pytest
from confluent_kafka import admin

from exactlog.broker.api_table import API_TABLE
from tests.conformance.clients.client_interface import refused
from tests.conformance.clients.confluent_adapter import outcome
from tests.peers import PROJECT

pytestmark = pytest.mark.only_exactlog

BETWEEN_BROKERS = range(4, 8), (56, 58, 67)
"""Inter-broker APIs that the Java client 3.9 also lists: LeaderAndIsr to ControlledShutdown, AlterPartition, Envelope
and AllocateProducerIds."""

ATTEMPTS = [
    "CreateDelegationToken", "RenewDelegationToken", "ExpireDelegationToken", "DescribeDelegationToken",
    "AlterClientQuotas", "AlterReplicaLogDirs", "DescribeQuorum", "UnregisterBroker", "UpdateFeatures",
]  # fmt: skip
"""Calls of the Java admin client, named after the API that each one uses."""


def named_in(*titles):
    """Return the APIs in the first column of the tables under these headings."""
    page = (PROJECT / "docs" / "reference" / "compatibility.md").read_text()
    sections = dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", page, flags=re.MULTILINE | re.DOTALL))
    rows = re.findall(
        r"^\| (?!API )([A-Z]\w+(?:, \w+)*) \|", "".join(sections[title] for title in titles), flags=re.MULTILINE
    )
    return [name for row in rows for name in row.split(", ")]


@pytest.mark.needs("client_apis")
def test_page_lists_the_java_client_apis_that_are_not_served(client, client_name):
    known = client.client_apis()
    inter_broker = {key for keys in BETWEEN_BROKERS for key in keys}

    missing = {name for key, name in known.items() if key not in API_TABLE and key not in inter_broker}

    named = set(named_in("Unsupported APIs"))
    assert missing <= named
    if client_name == "java-4.4":
        assert missing == named


def test_page_lists_each_api_once():
    names = named_in("Unsupported APIs")

    assert len(names) == len(set(names))
    assert set(ATTEMPTS) <= set(names)


@pytest.mark.needs("client_apis")
@pytest.mark.parametrize("api", ATTEMPTS)
def test_java_client_gets_unsupported_version(client, topic, api):
    with refused("UNSUPPORTED_VERSION"):
        client.attempt(api, topic)


@pytest.fixture
def administration(bootstrap_servers):
    """librdkafka's admin client, which sends invalid requests without validating them first."""
    return admin.AdminClient({"bootstrap.servers": bootstrap_servers, "log_level": 0})


def test_replicas_on_other_nodes_are_rejected(administration, control, new_name):
    with refused("INVALID_REPLICATION_FACTOR"):
        outcome(administration.create_topics([admin.NewTopic(new_name, 1, 3)]))
    with refused("INVALID_REPLICA_ASSIGNMENT"):
        outcome(administration.create_topics([admin.NewTopic(new_name, 1, replica_assignment=[[7]])]))

    control.create_topic(new_name)
    with refused("INVALID_REPLICA_ASSIGNMENT"):
        outcome(administration.create_partitions([admin.NewPartitions(new_name, 2, replica_assignment=[[7]])]))


def altered(kind, name, key, value):
    entry = admin.ConfigEntry(key, value, incremental_operation=admin.AlterConfigOpType.SET)
    return admin.ConfigResource(kind, name, incremental_configs=[entry])


def test_static_and_unknown_broker_settings_are_rejected(administration, control):
    broker = str(control.describe_cluster()["controller"])
    kind = admin.ConfigResource.Type

    for code, resource in {
        "INVALID_REQUEST": altered(kind.BROKER, broker, "num.partitions", "3"),
        "INVALID_CONFIG": altered(kind.BROKER, broker, "no.such.key", "3"),
    }.items():
        with refused(code):
            outcome(administration.incremental_alter_configs([resource]))


def test_groups_have_only_the_settings_of_share_groups(administration, new_name):
    kind = admin.ConfigResource.Type

    (described,) = administration.describe_configs([admin.ConfigResource(kind.GROUP, new_name)]).values()

    assert {key.partition(".")[0] for key in described.result()} == {"share", "errors"}  # dead letters
    with refused("INVALID_CONFIG"):
        changes = altered(kind.GROUP, new_name, "consumer.session.timeout.ms", "50000")
        outcome(administration.incremental_alter_configs([changes]))
