"""Workers, brokers and commands of different releases exchange delay reports, so the bytes must not change."""

import json
from pathlib import Path

from exactlog.core.codec.message_codec import decode, encode_bytes
from exactlog.core.protocol.messages.offset_commit import OffsetCommitRequest
from exactlog.core.protocol.messages.offset_fetch import (
    DelayReport,
    OffsetFetchRequest,
    OffsetFetchResponse,
    ReportedDelay,
)
from exactlog.testing import Broker
from tests.http.support import commit_offset
from tests.support.raw_client import RawClient

VERSION = 8
REPORT, QUERY, RESPONSE = (
    bytes.fromhex("".join(digits for _, digits in fields))
    for fields in json.loads(Path(__file__).with_name("delay_report_1.json").read_text()).values()
)


def test_broker_returns_a_stored_report_for_a_stored_query():
    query = decode(OffsetFetchRequest, VERSION, QUERY)
    with Broker() as broker, RawClient(broker.port) as raw:
        broker.create_topic("timeouts")
        commit_offset(broker, "shop", "timeouts", 0)

        (topic,) = raw.ask(decode(OffsetCommitRequest, VERSION, REPORT), VERSION).topics
        (group,) = raw.ask(query, VERSION).groups

    assert [each.error_code for each in topic.partitions] == [0]
    assert [(each.name, each.delay_ms) for each in group.delays.topics] == [("timeouts", 1_800_000)]
    assert encode_bytes(query, VERSION) == QUERY


def test_stored_response_is_read_and_written_unchanged():
    response = decode(OffsetFetchResponse, VERSION, RESPONSE)

    delay = ReportedDelay(name="timeouts", delay_ms=1_800_000, commit_times_ms=(1772442840000, -1))
    assert response.groups[0].delays == DelayReport(now_ms=1772442900000, topics=(delay,))
    assert encode_bytes(response, VERSION) == RESPONSE
