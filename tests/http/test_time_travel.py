"""Reads as of a time give the same rows and errors over HTTP as from the data directory."""

import pytest
from confluent_kafka import Producer

from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.errors import OffsetOutOfRangeError, VersionExpiredError
from exactlog.pipeline import read_arrow
from exactlog.testing import Broker
from tests.http.support import TIMEOUT_S, Http, transact
from tests.support.time_travel import values_at
from tests.support.waiting import wait_until


@pytest.fixture
def bank(tmp_path):
    with Broker(data_dir=tmp_path, http=True, config={"retention.check.interval.ms": 50}) as broker:
        broker.create_topic("debits")
        broker.create_topic("credits")
        yield broker


def moment(broker):
    time_ms = broker.clock.now_ms()
    broker.clock.advance_ms(10)
    return time_ms


def begin(broker, amount):
    producer = Producer({**broker.client_config(), "transactional.id": amount, "log_level": 0})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.list_topics("debits", TIMEOUT_S)
    producer.produce("debits", amount)
    producer.flush(TIMEOUT_S)
    return producer


def finish(producer, amount):
    producer.list_topics("credits", TIMEOUT_S)
    producer.produce("credits", amount)
    producer.commit_transaction(TIMEOUT_S)


def arrow_at(root, topic, time):
    return read_arrow(path=root, topics=[topic], timestamp_as_of=time).read_all()["value"].to_pylist()


def test_topics_balance_around_an_open_transaction_and_the_reader_resumes_at_it(bank):
    http = Http(bank.http_url)
    finish(begin(bank, "1"), "1")
    slow = begin(bank, "4")
    only_open = f"as_of={moment(bank)}&skip_open=true"
    finish(begin(bank, "8"), "8")
    by_default = f"as_of={moment(bank)}"
    as_of = f"{by_default}&skip_open=true"

    assert http.values("debits", by_default) == ["1"]
    assert http.read("debits", by_default).json["next_offset"] == 2
    assert http.values("debits", as_of) == http.values("credits", as_of) == ["1", "8"]
    finish(slow, "4")
    assert http.values("debits", as_of) == http.values("credits", as_of) == ["1", "8"]

    first = http.read("debits", f"{as_of}&limit=1").json
    last = http.read("debits", f"{as_of}&limit=1&from={first['next_offset']}").json
    assert [record["value"] for record in first["records"] + last["records"]] == ["1", "8"]
    assert first["next_offset"] < last["next_offset"] == last["end_offset"]
    assert first["resume_offset"] == last["resume_offset"] == http.read("debits", only_open).json["next_offset"] == 2
    assert http.values("debits", "from=2&wait=30") == ["4", "8"]


def test_time_before_creation_names_the_creation(bank, tmp_path):
    http = Http(bank.http_url)
    created = http.get("topics/debits/partitions/0/versions/0").json["timestamp"]

    problem = http.read("debits", "as_of=2020-01-01").json

    assert problem["detail"].endswith(f"not created until {created}")
    for read in (values_at, arrow_at):
        with pytest.raises(VersionExpiredError) as raised:
            read(tmp_path, "debits", "2020-01-01")
        assert (str(raised.value), raised.value.hint) == (problem["detail"], problem["hint"])
        assert read(tmp_path, "debits", created) == []


def test_time_fails_after_retention_and_the_hint_names_the_first_readable_one(bank, tmp_path):
    http = Http(bank.http_url)
    empty = moment(bank)
    slow = begin(bank, "4")
    transact(bank, "quick", "debits", "8", end="commit")
    between = moment(bank)
    finish(slow, "4")
    assert values_at(tmp_path, "debits", between) == [b"8"]

    assert http.request("PATCH", "topics/debits", {"config": {"retention.ms": "1"}}).status == 200
    wait_until(lambda: http.get("topics/debits/partitions/0/versions").json["versions"][0]["log_start_offset"])

    reply = http.read("debits", f"as_of={between}")
    assert reply.problem == (410, "offset-out-of-range")
    readable = reply.json["hint"].split()[1]
    for read in (values_at, arrow_at):
        assert read(tmp_path, "debits", empty) == read(tmp_path, "debits", readable) == []
        with pytest.raises(OffsetOutOfRangeError, match=format_timestamp(between)) as raised:
            read(tmp_path, "debits", between)
        assert readable in raised.value.hint
    assert raised.value.hint.endswith("pass fail_on_data_loss=False.")


def test_search_from_a_relative_time_continues_with_its_cursor(bank):
    http = Http(bank.http_url)
    http.append("debits", "a", "b")
    search = "topics/debits/records?since=-1h&limit=1"
    cursor = http.get(search).json["next_cursor"]
    bank.clock.advance_ms(10)

    assert [record["value"] for record in http.get(f"{search}&cursor={cursor}").json["records"]] == ["a"]
