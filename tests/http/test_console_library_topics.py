"""The console labels the topics of the event journal and the WAL, and writes none of their records."""

import pytest

from exactlog.client import TopicPartition
from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.core.wal.log_entry_format import LogKey
from exactlog.wal import Wal
from tests.http.support import commit_offset, with_client
from tests.http.test_console_lists import text_of
from tests.http.test_console_records import submit
from tests.support.stored_bytes import encode_log_key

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


def test_list_labels_a_journal_once_it_has_an_action_and_its_page_has_no_form(broker, http, topic):
    name = f"{topic}_data_1"
    broker.produce(name, "plain", partition=0)
    assert not any(label in text_of(http, f"/topics?search={name}") for label in ("event journal", "WAL"))
    assert "Produce a record" in text_of(http, f"/topics/{name}")

    broker.produce(name, None, key="ann", headers=PURGE, partition=0)

    assert "event journal" in text_of(http, f"/topics?search={name}")
    assert "Produce a record" not in text_of(http, f"/topics/{name}?key=no-match")


def test_list_labels_both_topics_of_an_empty_region(broker, http, topic):
    with Wal.open_sync(broker.bootstrap_servers, namespace=topic) as wal:
        wal.open_region(1, create=True)

    for name in (f"{topic}_data_1", f"{topic}_meta_1"):
        assert "WAL" in text_of(http, f"/topics?search={name}")
        assert "Produce a record" not in text_of(http, f"/topics/{name}")


def test_list_labels_a_retry_topic(broker, http, topic):
    for name in (f"{topic}.exactlog-retry-2", f"{topic}.exactlog-retry-old"):
        broker.create_topic(name)

    assert f"retry 2 of {topic}" in text_of(http, f"/topics?search={topic}.exactlog-retry-2")
    assert f"of {topic}" not in text_of(http, f"/topics?search={topic}.exactlog-retry-old")


def test_lists_label_the_groups_that_are_not_consumers(broker, http, topic):
    name = f"{topic}-job"
    for group in (name, f"exactlog-reader-{name}", f"exactlog-sink-{name}", f"{name}.exactlog-redrive"):
        commit_offset(broker, group, topic, 0)

    text = text_of(http, f"/groups?search={name}")

    assert [text.count(label) for label in ("lag report", "sink or load progress", "redrive progress")] == [1, 1, 1]
    assert "lag report" in text_of(http, f"/topics/{topic}/consumers")


def test_page_says_that_records_were_deleted_only_if_none_is_left(broker, http, topic):
    def says_so(query=""):
        return "its records were deleted" in text_of(http, f"/topics/{topic}{query}")

    assert not says_so()
    broker.produce(topic, "old", partition=0)
    with_client(broker.bootstrap_servers, lambda client: client.delete_records({TopicPartition(topic, 0): 1}))
    assert says_so()
    broker.produce(topic, "new", partition=0)
    assert not any(map(says_so, ["", "?key=no-match", "?from=2"]))
