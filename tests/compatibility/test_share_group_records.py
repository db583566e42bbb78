"""The records of share groups keep their bytes and their meaning."""

import json
from pathlib import Path
from uuid import UUID

from exactlog.core.group.share.share_group_format import (
    AssignedTopic,
    ShareKey,
    StoredGroup,
    StoredMember,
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


def test_records_of_version_0_load_and_are_written_the_same():
    stored = json.loads(Path(__file__).with_name("share_group_0.json").read_text())
    records = [UnknownRecord(bytes.fromhex(key), bytes.fromhex(value)) for key, value in stored]
    state = ShareState()
    for record in records:
        state.replay(record)

    assert records == [encode_share_record(*each) for each in RECORDS]
    assert state.overrides == {"workers": {"share.delivery.count.limit": "3"}}
    group = state.groups["workers"]
    assert (group.epoch, list(group.members), group.windows[TOPIC_ID][1].lag(0, 20)) == (4, ["one"], 7)
