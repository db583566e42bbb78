"""Applying and validating AlterConfigs and IncrementalAlterConfigs changes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.config.config_changes import (
    ConfigChange,
    ConfigOperation,
    change_broker_config,
    change_topic_config,
    check_changes,
    replacing,
)
from exactlog.core.config.topic_configs import KAFKA_TOPIC_DEFAULTS, TopicConfig
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError

SET, DELETE, APPEND, SUBTRACT = ConfigOperation
POLICY = "cleanup.policy"


def changed(before, *changes, defaults=KAFKA_TOPIC_DEFAULTS):
    return change_topic_config(before, [ConfigChange(*change) for change in changes], defaults=defaults)


def rejection_of(work, *arguments):
    with pytest.raises(KafkaError) as rejected:
        work(*arguments)
    return rejected.value.error_code, str(rejected.value)


def test_set_and_delete_leave_other_keys_unchanged():
    before = {"retention.ms": "1", "segment.bytes": "2"}

    after = changed(before, ("retention.ms", DELETE, None), ("retention.bytes", SET, "3"), ("flush.ms", DELETE, None))

    assert after == {"segment.bytes": "2", "retention.bytes": "3"}
    assert before == {"retention.ms": "1", "segment.bytes": "2"}


@pytest.mark.parametrize(
    ("before", "operation", "given_members", "after"),
    [
        ({}, APPEND, "compact", "delete,compact"),
        ({}, APPEND, "delete", "delete"),
        ({POLICY: "compact"}, APPEND, "delete, compact", "compact,delete"),
        ({POLICY: ""}, APPEND, "compact", "compact"),
        ({POLICY: " compact , delete"}, SUBTRACT, "compact", "delete"),
        ({POLICY: "compact"}, SUBTRACT, "delete", "compact"),
        ({}, SUBTRACT, "delete", ""),
    ],
)
def test_append_and_subtract_start_from_the_current_or_default_list(before, operation, given_members, after):
    assert changed(before, (POLICY, operation, given_members)) == {POLICY: after}


def test_append_to_an_unset_list_starts_from_the_broker_default():
    defaults = TopicConfig(cleanup_policy=("compact",))

    assert changed({}, (POLICY, APPEND, "delete"), defaults=defaults) == {POLICY: "compact,delete"}


@pytest.mark.parametrize("operation", [APPEND, SUBTRACT])
@pytest.mark.parametrize("name", ["retention.ms", "no.such.key"])
def test_append_and_subtract_are_rejected_for_non_list_keys(operation, name):
    assert rejection_of(changed, {}, (name, operation, "1")) == (
        ErrorCode.INVALID_CONFIG,
        f"Can't {operation.name} to key {name} because its type is not LIST.",
    )


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ([("a", SET, "1"), ("b", SET, "1"), ("a", DELETE, None)], "Error due to duplicate config keys"),
        ([("a", SET, None), ("b", APPEND, None), ("c", DELETE, None)], "Null value not supported for : a,b"),
        ([("a", 4, "1")], "Unknown operation type 4"),
        ([("a", -1, "1")], "Unknown operation type -1"),
    ],
)
def test_malformed_change_list_is_rejected(changes, message):
    rejection = rejection_of(check_changes, [ConfigChange(*change) for change in changes])

    assert rejection == (ErrorCode.INVALID_REQUEST, message)


def test_replacing_builds_set_operations():
    assert replacing([("a", "1"), ("b", None)]) == (ConfigChange("a", SET, "1"), ConfigChange("b", SET, None))


# --- brokers ------------------------------------------------------------------------------------------------------


def broker_changed(before, *changes, **options):
    return change_broker_config(before, [ConfigChange(*change) for change in changes], **options)


def test_broker_alias_is_stored_under_the_canonical_name():
    after = broker_changed({"segment.bytes": "1"}, ("log.retention.ms", SET, "2"), ("log.segment.bytes", DELETE, None))

    assert after == {"retention.ms": "2"}


def test_replacement_drops_keys_that_it_omits():
    assert broker_changed({"segment.bytes": "1"}, ("retention.ms", SET, "2"), is_replacing=True) == {
        "retention.ms": "2"
    }


def test_key_with_a_different_value_under_each_name_is_a_duplicate():
    rejection = rejection_of(broker_changed, {}, ("retention.ms", SET, "1"), ("log.retention.ms", SET, "2"))

    assert rejection == (ErrorCode.INVALID_REQUEST, "Error due to duplicate config keys")


def test_static_keys_are_rejected_and_all_are_named():
    rejection = rejection_of(
        broker_changed, {}, ("node.id", SET, "2"), ("retention.ms", SET, "1"), ("num.partitions", SET, "3")
    )

    assert rejection == (
        ErrorCode.INVALID_REQUEST,
        "Cannot update these configs dynamically: [node.id, num.partitions]",
    )


def test_deleting_an_unset_key_changes_nothing():
    assert broker_changed({}, ("node.id", DELETE, None)) == {}


def test_unknown_key_is_rejected_with_the_nearest_name():
    error_code, message = rejection_of(broker_changed, {}, ("retention.sm", SET, "1"))
    assert error_code is ErrorCode.INVALID_CONFIG
    assert "retention.sm" in message
    assert "retention.ms" in message


MEMBERS = st.lists(st.sampled_from(["compact", "delete"]), unique=True).map(",".join)


@given(MEMBERS, MEMBERS)
def test_subtract_removes_what_append_added(before, members):
    appended = changed({POLICY: before}, (POLICY, APPEND, members))
    subtracted = changed(appended, (POLICY, SUBTRACT, members))

    assert set(appended[POLICY].split(",")) >= set(members.split(",")) - {""}
    assert set(subtracted[POLICY].split(",")).isdisjoint(set(members.split(",")) - {""})
