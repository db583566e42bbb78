"""The console labels the topics of the event journal and the WAL, and writes none of their records."""

import pytest

from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.core.wal.log_entry_format import LogKey, encode_log_key
from tests.http.support import commit_offset
from tests.http.test_console_lists import text_of
from tests.http.test_console_records import submit

FIRST = "partition=0&offset=0"
PURGE = [("journal.action", b'{"purge":{}}')]


@pytest.mark.parametrize(
    ("suffix", "key", "headers", "label"),
    [("", b"ann", PURGE, "may have had no effect"), ("_data_1", encode_log_key(LogKey(1, 1, 1)), [], "WAL region")],
    ids=["journal", "wal"],
)
def test_record_is_labelled_and_cannot_be_resent_or_deleted(broker, http, topic, *, suffix, key, headers, label):
    name = topic + suffix
    broker.produce(name, "value", key=key, headers=headers, partition=0)

    for page in ("?partition=0", "?partition=0&version=1", f"/record?{FIRST}"):
        text = text_of(http, f"/topics/{name}{page}")
        assert label in text
        assert "Edit and resend" not in text
    assert [http.get(f"/topics/{name}/{form}?{FIRST}").status for form in ("resend", "tombstone")] == [400, 400]


def test_letter_of_an_action_is_no_journal_and_is_not_sent_back(broker, http, topic):
    commit_offset(broker, "stats", topic, 0)
    headers = processor_letter_headers(PURGE, group_id="stats", topic=topic, partition=0, offset=0, message="")
    broker.produce(f"{topic}.failed", None, key="ann", headers=headers)

    text = text_of(http, f"/topics/{topic}.failed/record?{FIRST}")

    assert "cannot be sent back" in text
    assert not any(each in text for each in ("no effect", "group redrive", "Edit and resend"))
    assert http.get(f"/topics/{topic}.failed/resend?{FIRST}").status == 400


def test_edit_cannot_turn_a_plain_record_into_an_action(broker, http, topic):
    broker.produce(topic, "value", key="ann", partition=0)

    response = submit(http, f"{topic}/resend?{FIRST}", key="ann", value="", headers='journal.action={"purge":{}}')

    assert (response.status, len(broker.records(topic))) == (400, 1)
