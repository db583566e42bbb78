"""The generations and epochs in which a processor commits, for each order of librdkafka's joins and callbacks."""

import struct
from contextlib import closing
from unittest.mock import Mock

import pytest
from confluent_kafka import Consumer

from exactlog.eos.processing.group import membership
from exactlog.eos.processing.group.membership import CooperativeGuard, EpochGuard, _generation_of
from exactlog.eos.runtime.admin import GroupPhase


class ScriptedConsumer:
    def __init__(self, prefix):
        self.prefix = prefix
        self.generation = -1
        self.member_id = "a"
        self.partitions = []

    def consumer_group_metadata(self):
        return self.prefix + struct.pack("=i", self.generation) + self.member_id.encode()

    def memberid(self):
        return self.member_id

    def assignment(self):
        return self.partitions


class ScriptedGroup:
    def __init__(self):
        self.phase = GroupPhase.CLASSIC_STABLE
        self.has_grown = False

    def group_phase(self):
        return self.phase

    def has_input_changed(self):
        return self.has_grown


PHASES = {"mixed": GroupPhase.MIXED, "rebalancing": GroupPhase.CLASSIC_REBALANCING}


def outcome(script, prefix=b"CGMDv2:"):
    """Run the steps after a first assignment in generation 5. A number joins that generation."""
    consumer = ScriptedConsumer(prefix)
    group = ScriptedGroup()
    guard = CooperativeGuard(consumer, group)
    for step in ["5", "assign", *script.split()]:
        match step:
            case "assign":
                guard.note_assignment()
                consumer.partitions = [0]
            case "revoke":
                guard.note_revocation()
            case "polled":
                guard.note_polled()
            case "expelled":
                consumer.member_id = ""
            case "grown":
                group.has_grown = True
            case "mixed" | "rebalancing":
                group.phase = PHASES[step]
            case _:
                consumer.generation = int(step)
    may_commit = guard.for_commit() is not None and guard.has_kept_partitions()
    if guard.restart_reason is not None:
        return "restarts"
    return "commits" if may_commit else "aborts"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("polled 6", "commits"),
        ("6 revoke", "commits"),
        ("polled 6 revoke assign 7 assign 8 revoke", "commits"),
        ("polled 7", "aborts"),
        ("polled 7 assign polled 8 revoke assign", "commits"),
        ("polled 6 revoke 7", "aborts"),
        ("polled 8 assign revoke", "aborts"),
        ("polled 8 assign revoke polled assign", "restarts"),
        ("polled 6 revoke polled 7 assign", "restarts"),
        ("polled 7 revoke assign", "restarts"),
        ("polled -1", "aborts"),
        ("polled 6 revoke assign expelled polled", "aborts"),
    ],
)
def test_commit_needs_a_generation_in_which_no_partition_can_have_moved(script, expected):
    assert outcome(script) == expected


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("polled", "commits"),
        ("polled 6 revoke", "aborts"),
        ("polled 8 assign revoke", "aborts"),
        ("polled 6 revoke assign 7 assign polled", "commits"),
        ("polled expelled polled", "aborts"),
        ("polled 6 revoke assign expelled polled", "restarts"),
    ],
)
def test_metadata_of_an_unknown_form_commits_only_as_it_was_assigned(script, expected):
    assert outcome(script, prefix=b"CGMDv3:") == expected


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("mixed revoke", "commits"),
        ("polled mixed revoke assign 6 assign polled", "commits"),
        ("polled mixed 6", "aborts"),
        ("polled mixed 6 assign revoke", "aborts"),
        ("polled mixed revoke 6 assign", "restarts"),
        ("polled mixed revoke grown", "restarts"),
        ("polled grown 6 revoke assign", "commits"),
        ("polled rebalancing 6 revoke assign", "commits"),
        ("polled rebalancing grown 6", "aborts"),
        ("polled rebalancing grown 6 revoke assign", "restarts"),
    ],
)
def test_generation_is_not_enough_in_a_group_that_may_have_both_protocols(script, expected):
    assert outcome(script) == expected


@pytest.mark.parametrize(("call_s", "expected"), [(0.1, "commits"), (1, "restarts")])
def test_commit_in_the_assigned_generation_is_checked_only_after_a_slow_call(monkeypatch, call_s, expected):
    monkeypatch.setattr(membership, "monotonic", iter([0, call_s]).__next__)

    assert outcome("polled mixed grown") == expected


def test_consumer_protocol_confirms_each_assignment_of_an_epoch_once():
    group = Mock(confirm_partitions=Mock(side_effect=[True, False, True]))
    guard = EpochGuard(ScriptedConsumer(b"CGMDv2:"), group)

    def commits_after_an_assignment():
        guard.note_assignment()
        return [guard.for_commit() is not None for _ in range(3)]

    assert commits_after_an_assignment() == [True, True, True]
    assert commits_after_an_assignment() == [False, True, True]


def test_metadata_of_the_installed_client_has_the_known_form():
    with closing(Consumer({"group.id": "billing", "log_level": 0})) as consumer:
        assert _generation_of(consumer.consumer_group_metadata()) == -1
