"""The records of share groups keep their bytes and their meaning."""

import json
from pathlib import Path
from uuid import UUID

import pytest

from exactlog.core.group.share.failures import FailedRange, FailureCause
from exactlog.core.group.share.share_group_format import (
    AssignedTopic,
    RunKey,
    SeparateRun,
    ShareKey,
    StoredGroup,
    StoredIntent,
    StoredMember,
    StoredOwner,
    StoredRun,
    StoredSetting,
    StoredSettings,
    StoredWindow,
    encode_share_record,
)
from exactlog.core.group.share.state import ShareState
from exactlog.core.model.decisions import UnknownRecord

TOPIC_ID = UUID(int=7)
RECORDS = (
    (
        ShareKey(kind=0, group_id="workers"),
        StoredSettings(settings=(StoredSetting(name="share.delivery.count.limit", value="3"),)),
    ),
    (ShareKey(kind=1, group_id="workers"), StoredGroup(epoch=4)),
    (
        ShareKey(kind=2, group_id="workers", member_id="one"),
        StoredMember(
            epoch=4,
            previous_epoch=3,
            session_timeout_ms=45_000,
            rack_id="a",
            client_id="app",
            client_host="/127.0.0.1",
            topic_names=("jobs",),
            assignment=(AssignedTopic(topic_id=TOPIC_ID, partition_count=2),),
        ),
    ),
    (
        ShareKey(kind=3, group_id="workers", topic_id=TOPIC_ID, partition=1),
        StoredWindow(
            start_offset=10,
            first_partition_count=2,
            runs=(StoredRun(end_offset=12, delivery_count=1), StoredRun(end_offset=15, delivery_count=-1)),
        ),
    ),
)


OWNER = StoredOwner(principal="User:ops", host="127.0.0.1", client_id="admin")
INTENT = StoredIntent(topic_id=UUID(int=8), partition=1, offset=40)
DEAD_LETTER_RECORDS = (
    (
        ShareKey(kind=0, group_id="workers"),
        StoredSettings(settings=(StoredSetting(name="errors.deadletterqueue.topic.name", value="dlq.a"),), owner=OWNER),
    ),
    (
        ShareKey(kind=3, group_id="workers", topic_id=TOPIC_ID),
        StoredWindow(start_offset=10, runs=(StoredRun(end_offset=12, delivery_count=5, failure=2),), intent=INTENT),
    ),
    (
        ShareKey(kind=3, group_id="workers", topic_id=TOPIC_ID, partition=1),
        StoredWindow(start_offset=10, rejected=1, exhausted=2, expired=3),
    ),
)


SEPARATE_RECORDS = (
    (
        RunKey(group_id="workers", topic_id=TOPIC_ID, first_offset=90),
        SeparateRun(end_offset=91, delivery_count=5, failure=2),
    ),
    (ShareKey(kind=3, group_id="workers", topic_id=TOPIC_ID), StoredWindow(start_offset=10, separate_runs_end=100)),
    (RunKey(group_id="workers", topic_id=TOPIC_ID, first_offset=10), SeparateRun(end_offset=12, delivery_count=1)),
)


def load(name):
    stored = json.loads(Path(__file__).with_name(name).read_text())
    records = [UnknownRecord(bytes.fromhex(key), bytes.fromhex(value)) for key, value in stored]
    state = ShareState()
    for record in records:
        state.replay(record)
    return records, state


def test_records_of_version_0_load_and_are_written_the_same():
    records, state = load("share_group_0.json")
    assert records == [encode_share_record(*each) for each in RECORDS]
    assert state.overrides == {"workers": {"share.delivery.count.limit": "3"}}
    group = state.groups["workers"]
    assert (group.epoch, list(group.members), group.windows[TOPIC_ID][1].lag(0, 20)) == (4, ["one"], 7)


@pytest.mark.parametrize(("is_rolled_back", "unfinished"), [(False, [10, 11, 90, 100]), (True, range(20, 101))])
def test_separate_runs_load_unless_release_1_1_has_rewritten_their_window(is_rolled_back, unfinished):
    records, state = load("share_group_runs_0.json")
    assert records == [encode_share_record(*each) for each in SEPARATE_RECORDS]
    if is_rolled_back:
        state.replay(encode_share_record(SEPARATE_RECORDS[1][0], StoredWindow(start_offset=20)))
    ((key, runs),) = state.separate_runs.items()
    window = state.window(key)
    window.load_separate_runs(runs)
    assert [offset for each in window.unfinished_below(101) for offset in each] == list(unfinished)


def test_only_records_with_dead_letters_have_version_1():
    records, state = load("share_group_1.json")
    assert records == [encode_share_record(*each) for each in DEAD_LETTER_RECORDS]
    assert [int.from_bytes(record.value[:2]) for record in records] == [1, 1, 0]
    waiting, counted = state.groups["workers"].windows[TOPIC_ID].values()
    assert (state.owners["workers"], waiting.intent) == (OWNER, INTENT)
    assert waiting.failed() == [FailedRange(range(10, 12), FailureCause.EXHAUSTED, 5)]
    assert list(counted.totals.values()) == [1, 2, 3]
