"""The kafka-python command line: topics, partitions, settings, groups, and the console producer and consumer."""

import json
import re
import subprocess
import sys

import pytest

from tests.conformance.clients.client_interface import TRANSACTION_TIMEOUT_MS, Sent
from tests.support.transactional_clients import consume, consume_decided

ANY_AGE_MS = -(10**12)
"""A timeout that makes every open transaction count as hanging, even if the client and broker clocks differ."""


@pytest.fixture
def command(bootstrap_servers):
    """Return a function that runs a command and waits for it to exit."""

    def run(*arguments, module="kafka.admin", written=""):
        return subprocess.run(
            [sys.executable, "-m", module, "-b", bootstrap_servers, *arguments],
            input=written,
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )

    return run


@pytest.fixture
def admin(command):
    """Return a function that runs an admin command line and parses its JSON output."""

    def run(line):
        done = command("--format", "json", *line.split())
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    return run


@pytest.fixture
def rejection(command):
    """Return a function that runs a failing admin command and returns the Kafka error code."""

    def run(line):
        done = command(*line.split())
        assert done.returncode != 0
        return int(re.search(r"\[Error (\d+)\]", done.stdout + done.stderr)[1])

    return run


@pytest.mark.slow
def test_topic_commands_create_extend_describe_and_delete(admin, rejection, new_name):
    admin(f"topics create -t {new_name} --num-partitions 2")
    assert rejection(f"topics create -t {new_name}") == 36
    assert new_name in admin("topics list")

    admin(f"partitions create -p {new_name}:3")
    (described,) = admin(f"topics describe -t {new_name}")
    assert [partition["partition_index"] for partition in described["partitions"]] == [0, 1, 2]

    admin(f"topics delete -t {new_name}")
    assert new_name not in admin("topics list")


@pytest.mark.slow
def test_config_commands_alter_reset_and_describe(admin, new_name):
    resource = f"-r topic -n {new_name}"
    admin(f"topics create -t {new_name}")

    def modified():
        of_topics = admin(f"configs describe {resource} --modified")["topic"]
        return {name: entry["value"] for name, entry in of_topics[new_name].items()}

    admin(f"configs alter {resource} -c retention.ms=12345")
    admin(f"configs alter {resource} -c max.message.bytes=20000 --force-incremental")
    assert modified() == {"retention.ms": "12345", "max.message.bytes": "20000"}
    admin(f"configs reset {resource} -c retention.ms")
    assert modified() == {"max.message.bytes": "20000"}
    assert new_name in admin("configs list -r topic")["topic"]


@pytest.mark.slow
def test_console_clients_and_group_commands_agree_on_offsets(admin, command, control, new_name):
    admin(f"topics create -t {new_name}")
    sent = command("-t", new_name, module="kafka.producer", written="one\ntwo\nthree\n")
    assert sent.returncode == 0, sent.stderr

    control.commit(new_name, new_name, {0: (0, "")})
    read = command("-t", new_name, "-g", new_name, "-C", "consumer_timeout_ms=10000", module="kafka.consumer")
    assert read.stdout.split() == ["one", "two", "three"]

    def committed():
        partition = admin(f"groups list-offsets -g {new_name}")[new_name]["0"]
        return partition["offset"], partition["lag"]

    assert committed() == (3, 0)
    assert admin(f"groups describe -g {new_name}")[new_name]["group_state"] == "Empty"
    assert new_name in [group["group_id"] for group in admin("groups list --state Empty")]

    admin(f"groups reset-offsets -g {new_name} -p {new_name}:0 -s earliest")
    assert committed() == (0, 3)
    admin(f"groups reset-offsets -g {new_name} -p {new_name}:0 --to-offset 2")
    assert committed() == (2, 1)
    admin(f"groups alter-offsets -g {new_name} -o {new_name}:0:1")
    assert committed() == (1, 2)

    admin(f"groups delete-offsets -g {new_name} -p {new_name}:0")
    assert admin(f"groups list-offsets -g {new_name}") == {}
    admin(f"groups alter-offsets -g {new_name} -o {new_name}:0:1")
    assert admin(f"groups delete -g {new_name}") == {new_name: "OK"}
    assert new_name not in [group["group_id"] for group in admin("groups list")]


@pytest.mark.slow
def test_partition_commands_list_offsets_and_delete_records(admin, command, new_name):
    admin(f"topics create -t {new_name}")
    command("-t", new_name, module="kafka.producer", written="one\ntwo\nthree\n")

    assert admin(f"partitions list-offsets -t {new_name} -s latest")[new_name]["0"]["offset"] == 3
    # These two commands can print their response only as a Python repr.
    assert "'low_watermark': 2" in command(*f"partitions delete-records -r {new_name}:0:2".split()).stdout
    assert f"'name': '{new_name}'" in command(*f"partitions describe -t {new_name}".split()).stdout
    assert admin(f"partitions list-offsets -p {new_name}:*:earliest")[new_name]["0"]["offset"] == 2


@pytest.mark.slow
def test_cluster_commands_describe_the_broker_and_its_log_directory(admin, new_name, bootstrap_servers):
    admin(f"topics create -t {new_name}")

    (broker,) = admin("cluster describe")["brokers"]
    assert f"{broker['host']}:{broker['port']}" == bootstrap_servers
    ((folder,),) = [each["log_dirs"] for each in admin(f"cluster describe-log-dirs --topic {new_name}")]
    assert [topic["name"] for topic in folder["topics"]] == [new_name]
    assert admin(f"cluster broker-version --broker {broker['broker_id']}")
    producers = admin(f"transactions describe-producers -t {new_name} -p 0")
    assert producers[f"{new_name}:0"]["active_producers"] == []


@pytest.mark.slow
def test_hanging_transaction_is_found_and_aborted(admin, control, new_name, bootstrap_servers):
    control.create_topic(new_name)
    producer = control.transactional(new_name)
    for value in (b"committed", b"open"):
        producer.begin()
        producer.send(new_name, 0, value)
        if value == b"committed":
            producer.commit()
    control.produce(new_name, [Sent(b"behind")])

    (listed,) = admin(f"transactions list --state Ongoing --id-pattern {new_name}").values()
    assert [found["transactional_id"] for found in listed] == [new_name]
    described = admin(f"transactions describe --transactional-id {new_name}")[new_name]
    assert described["state"] == "Ongoing"
    assert described["topic_partitions"] == [{"topic": new_name, "partition": 0}]
    assert described["transaction_timeout_ms"] == TRANSACTION_TIMEOUT_MS

    def hanging(options=""):
        return [row for row in admin(f"transactions find-hanging {options}") if row["transactional_id"] == new_name]

    assert hanging() == []
    (found,) = hanging(f"--max-transaction-timeout-ms={ANY_AGE_MS}")
    assert found["topic_partitions"] == [{"topic": new_name, "partition": 0}]

    (state,) = admin(f"transactions describe-producers -t {new_name} -p 0")[f"{new_name}:0"]["active_producers"]
    assert (state["producer_id"], state["producer_epoch"]) == (found["producer_id"], found["producer_epoch"])
    assert state["current_transaction_start_offset"] == 2  # after the first record and its marker
    assert consume(bootstrap_servers, new_name) == [[b"committed"]]
    admin(
        f"transactions abort -t {new_name} -p 0 --producer-id {found['producer_id']}"
        f" --producer-epoch {found['producer_epoch']} --coordinator-epoch {state['coordinator_epoch']}"
    )

    assert consume_decided(bootstrap_servers, new_name) == [[b"committed", b"behind"]]
    (state,) = admin(f"transactions describe-producers -t {new_name} -p 0")[f"{new_name}:0"]["active_producers"]
    assert state["current_transaction_start_offset"] == -1
    producer.close()


def test_unknown_transactional_id_is_an_error(rejection, new_name):
    assert rejection(f"transactions describe --transactional-id {new_name}") == 105


@pytest.mark.slow
@pytest.mark.only_exactlog  # kafka-python does not know every API that Apache Kafka serves
def test_served_api_is_listed_and_acls_are_reported_as_disabled(admin, rejection):
    assert admin("cluster api-versions -k Metadata")
    assert rejection("acls describe") == 54
