"""The dead letters of release 0.4.0 and the progress of redrives keep their meaning."""

import json
from pathlib import Path
from uuid import UUID

import pytest

from exactlog.cli.main import main
from exactlog.core.group.share.dead_letter_format import decode_dead_letter
from exactlog.core.group.share.redrive_progress_format import decode_redrive_progress, encode_redrive_progress
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from tests.http.support import commit_offset, with_client
from tests.support.job_queues import add_processor_letter

RELEASED = json.loads(Path(__file__).with_name("dead_letters_0.4.0.json").read_text())
PROGRESS = json.loads(Path(__file__).with_name("redrive_progress.json").read_text())


def load(broker, topic, writer):
    for key, value, headers in RELEASED[writer]:
        broker.produce(topic, value, key=key, headers=dict(headers))


def test_released_letters_of_a_processor_are_redriven(exactlog_own_broker):
    broker = exactlog_own_broker
    broker.create_topic("orders")
    commit_offset(broker, "billing", "orders", 0)
    load(broker, "orders.failed", "processor")

    assert main(["group", "redrive", "billing", "--topic", "orders.failed", "-b", broker.bootstrap_servers]) == 0

    header = ("exactlog.redrive", b"orders:billing")
    assert [(each.key, each.value, each.headers) for each in broker.records("orders")] == [
        (b"a", b"tea", (("trace", b"7"), ("exactlog.pass", b"1 ::orders:0:0 billing"), header)),
        (None, None, (("exactlog.pass", b"1 ::orders:0:1 billing"), header)),
    ]


def test_released_letters_of_a_share_group_have_a_copy_or_a_topic_id(exactlog_broker, exactlog_topic):
    load(exactlog_broker, exactlog_topic, "share_group")

    letters = map(decode_dead_letter, exactlog_broker.records(exactlog_topic))

    assert [(each.source, each.offset, each.copy, each.topic_id, each.is_from_processor) for each in letters] == [
        (("jobs", 0), 0, NewRecord(b"copied", b"key", (("trace", b"7"),)), None, False),
        (("jobs", 0), 1, None, UUID(RELEASED["topic_id"]), False),
    ]


@pytest.mark.parametrize("stored", PROGRESS, ids=lambda each: each["metadata"][:18])
def test_redrive_progress_keeps_its_text_and_its_pending_letters(exactlog_own_broker, stored):
    broker, offset, metadata = exactlog_own_broker, stored["offset"], stored["metadata"]
    for topic in ("orders", "refunds"):
        broker.create_topic(topic)
        commit_offset(broker, "billing", topic, 0)
    for number in range(8):
        add_processor_letter(broker, "failed", str(number), topic="refunds" if number % 2 else "orders")
    offsets = {TopicPartition("failed", 0): offset}
    with_client(
        broker.bootstrap_servers,
        lambda client: client.commit_offsets("billing.exactlog-redrive", offsets, metadata=metadata),
    )

    assert main(["group", "redrive", "billing", "--topic", "failed", "-b", broker.bootstrap_servers]) == 0

    resent = sorted(int(each.value) for topic in ("orders", "refunds") for each in broker.records(topic))
    assert resent == stored["pending"]
    assert encode_redrive_progress(decode_redrive_progress(offset, metadata)) == metadata


def test_redrive_progress_of_a_later_version_is_rejected():
    with pytest.raises(DecodeError):
        decode_redrive_progress(20, "exactlog.redrive/3 {}")
