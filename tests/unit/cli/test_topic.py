import re
import uuid

import pytest

from exactlog.core.model.error_code import ErrorCode


@pytest.fixture
def name():
    return f"topic-{uuid.uuid4().hex[:8]}"


def test_created_topic_is_listed_and_described(run, name):
    created = run("topic", "create", name, "-p", 3, "-c", "retention.ms=60000").value

    assert (created["topic"], created["partitions"], created["created"]) == (name, 3, True)
    listed = {row["topic"]: row for row in run("topic", "list").value}
    assert listed[name] == {"topic": name, "topic_id": created["topic_id"], "partitions": 3, "internal": False}
    described = run("topic", "describe", name).value
    assert described["topic_id"] == created["topic_id"]
    assert [partition["partition"] for partition in described["partitions"]] == [0, 1, 2]
    configs = {config["name"]: config for config in described["configs"]}
    assert configs["retention.ms"] == {
        "name": "retention.ms",
        "value": "60000",
        "source": "dynamic_topic_config",
        "is_default": False,
    }
    assert configs["cleanup.policy"]["source"] == "default_config"


def test_partition_count_defaults_to_the_brokers_setting(run, name):
    assert run("topic", "create", name).value["partitions"] == 1


def test_offsets_are_described(run, exactlog_topic):
    run("produce", exactlog_topic, stdin=b"a\nb\n")

    [partition] = run("topic", "describe", exactlog_topic).value["partitions"]

    assert (partition["log_start_offset"], partition["last_stable_offset"], partition["end_offset"]) == (0, 2, 2)


def test_topics_print_as_tables(run, name):
    run("topic", "create", name, "-c", "segment.bytes=1024")

    listed = run("topic", "list", "-o", "table").out.splitlines()
    described = run("topic", "describe", name, "-o", "table").out

    assert listed[0].split() == ["TOPIC", "PARTITIONS", "TOPIC", "ID", "INTERNAL"]
    assert any(line.startswith(name) for line in listed)
    assert "END OFFSET" in described
    assert "segment.bytes  1024   dynamic_topic_config" in described
    assert "retention.ms" not in described


def test_table_omits_default_configuration(run, name):
    run("topic", "create", name)

    assert "NAME" not in run("topic", "describe", name, "-o", "table").out


def test_existing_topic_is_a_conflict_without_if_not_exists(run, exactlog_topic):
    ran = run("topic", "create", exactlog_topic)
    assert (ran.code, ran.error["kafka_error"]) == (4, 36)
    assert "--if-not-exists" in ran.error["hint"]

    ran = run("topic", "create", exactlog_topic, "--if-not-exists")
    assert (ran.code, ran.value["created"]) == (0, False)


def test_if_not_exists_does_not_hide_other_errors(run):
    ran = run("topic", "create", "no/name", "--if-not-exists")

    assert (ran.code, ran.error["kafka_error"]) == (1, 17)


def test_unknown_setting_is_rejected_with_a_suggestion(run, name):
    ran = run("topic", "create", name, "-c", "retention.msec=1")

    assert ran.code == 1
    assert re.search(r"retention\.ms\b", ran.error["message"])


def test_setting_without_a_value_is_a_usage_error(run, name):
    assert run("topic", "create", name, "-c", "retention.ms").code == 2


def test_alter_adds_partitions_and_sets_and_unsets_configuration(run, name):
    run("topic", "create", name, "-c", "segment.bytes=1024")

    altered = run("topic", "alter", name, "-p", 3, "-c", "retention.ms=60000", "-c", "segment.bytes=").value

    assert (altered["topic"], altered["partitions"]) == (name, 3)
    assert altered["configs"]["retention.ms"] == "60000"
    assert altered["configs"]["segment.bytes"] != "1024"
    described = run("topic", "describe", name).value
    assert len(described["partitions"]) == 3
    assert [config["name"] for config in described["configs"] if not config["is_default"]] == ["retention.ms"]


@pytest.mark.parametrize("options", [["-p", 3], ["-c", "retention.ms=60000"]])
def test_alter_accepts_partitions_or_configuration_alone(run, name, options):
    run("topic", "create", name)

    assert run("topic", "alter", name, *options).code == 0


def test_alter_without_options_is_a_usage_error(run, exactlog_topic):
    assert run("topic", "alter", exactlog_topic).code == 2


def test_alter_cannot_reduce_the_partition_count(run, name):
    run("topic", "create", name, "-p", 3)

    ran = run("topic", "alter", name, "-p", 2)

    assert (ran.code, ran.error["kafka_error"]) == (1, 37)


def test_alter_of_a_missing_topic_fails(run, name):
    assert run("topic", "alter", name, "-p", 2).code == 3
    assert run("topic", "alter", name, "-c", "retention.ms=1").code == 3


def test_partly_failed_alter_reports_the_completed_part(run, name):
    run("topic", "create", name)

    ran = run("topic", "alter", name, "-p", 2, "-c", "retention.msec=1")

    assert (ran.code, ran.error["code"]) == (8, "partly-done")
    assert re.search(rf"{name}\b.*\b2 partitions", ran.error["message"])
    assert len(run("topic", "describe", name).value["partitions"]) == 2
    assert run("topic", "alter", name, "-c", "retention.msec=1").code == 1


def test_deleted_topic_is_not_found(run, exactlog_topic):
    assert run("topic", "delete", exactlog_topic, "--yes").value == {"topic": exactlog_topic, "deleted": True}

    ran = run("topic", "describe", exactlog_topic)
    assert (ran.code, ran.error["code"]) == (3, "not-found")
    assert run("topic", "delete", exactlog_topic, "--yes").code == 3


def test_delete_requires_yes_and_does_not_prompt(run, exactlog_topic):
    ran = run("topic", "delete", exactlog_topic)

    assert ran.code == 2
    assert "--yes" in ran.error["hint"]
    assert run("topic", "describe", exactlog_topic).code == 0


def test_create_accepts_a_replication_factor(run, name):
    assert run("topic", "create", name, "--replication-factor", 1).value["created"] is True


def test_create_with_more_replicas_than_brokers_shows_the_brokers_reason(run, name):
    ran = run("topic", "create", name, "--replication-factor", 3)

    assert (ran.code, ran.error["kafka_error"]) == (1, ErrorCode.INVALID_REPLICATION_FACTOR)
    assert "3" in ran.error["message"].replace(name, "")


@pytest.mark.parametrize("replicas", [0, 32_768])
def test_create_with_an_impossible_replication_factor_is_a_usage_error(run, name, replicas):
    assert run("topic", "create", name, "--replication-factor", replicas).code == 2


def test_bootstrap_accepts_a_kafka_url(run, exactlog_broker, exactlog_topic):
    listed = run("topic", "list", "-b", f"kafka://{exactlog_broker.bootstrap_servers}").value

    assert exactlog_topic in [row["topic"] for row in listed]


def test_invalid_bootstrap_address_gets_a_hint_about_the_option(run):
    ran = run("topic", "list", "-b", "127.0.0.1:port")

    assert (ran.code, ran.error["code"]) == (2, "invalid-url")
    assert "--bootstrap" in ran.error["hint"]
    assert "kafka://" not in ran.err


@pytest.mark.parametrize(
    ("setting", "advice"), [("retention.ms=1y", "such as 365d"), ("retention=30d", "retention.ms or retention.bytes")]
)
def test_setting_with_an_unknown_or_missing_unit_gets_advice(run, exactlog_topic, setting, advice):
    assert advice in run("topic", "alter", exactlog_topic, "-c", setting).err
