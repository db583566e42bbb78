"""Appends, reads, versions and streams."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest
from aiokafka.partitioner import murmur2
from confluent_kafka import Consumer, Producer, TopicPartition

from exactlog import client
from exactlog.cli.formats.records import record_row
from exactlog.core.model.error_code import ErrorCode
from exactlog.testing import Broker
from tests.http.support import TIMEOUT_S, Http, transact, with_client
from tests.support.held_timers import hold_publications
from tests.support.waiting import wait_until


def test_twenty_appends_on_one_version_have_one_winner_and_all_succeed_on_retry(http, topic):
    together = Barrier(20)

    def append(number):
        together.wait()
        first = reply = http.append(topic, str(number), expected_version=0)
        while reply.status == 409:
            reply = http.append(topic, str(number), expected_version=reply.json["current_version"])
        return first, reply

    with ThreadPoolExecutor(20) as pool:
        firsts, lasts = zip(*pool.map(append, range(20)), strict=True)

    assert sorted(reply.status for reply in firsts) == [201] + [409] * 19
    assert {(reply.json["code"], reply.json["expected_version"]) for reply in firsts if reply.status == 409} == {
        ("version-conflict", 0)
    }
    assert sorted(reply.json["version"] for reply in lasts) == list(range(1, 21))
    assert sorted(map(int, http.values(topic))) == list(range(20))


def test_if_match_takes_the_etag_of_a_read_and_fails_with_412(http, topic):
    etag = http.read(topic).headers["etag"]

    first = http.append(topic, "a", "b", headers={"If-Match": etag})
    second = http.append(topic, "c", headers={"If-Match": etag})

    assert (first.status, first.json) == (201, {"version": 1, "offset_start": 0, "offset_end": 1})
    assert (second.problem, second.json["current_version"]) == ((412, "version-conflict"), 1)
    assert http.append(topic, "c", headers={"If-Match": "1"}, expected_version=2).problem == (400, "usage")
    assert http.post(f"topics/{topic}/records", {"records": [{}]}, {"If-Match": "1"}).problem == (400, "usage")


def test_append_with_a_lost_response_is_unknown_and_its_retry_adds_nothing(broker, http, topic):
    broker.faults.drop_response("Produce", times=1)

    lost = http.append(topic, "a", txn_id="k")
    retried = http.append(topic, "a", headers={"Idempotency-Key": "k"})

    assert (lost.problem, lost.json["retryable"]) == ((504, "outcome-unknown"), True)
    assert (retried.status, retried.json) == (201, {"version": 1, "offset_start": 0, "offset_end": 0})
    assert http.append(topic, "b", txn_id="k").problem == (422, "payload-differs")
    assert http.values(topic) == ["a"]


def test_unknown_outcome_without_a_key_is_not_retryable(broker, http, topic):
    broker.faults.drop_response("Produce", times=1)

    lost = http.append(topic, "a")

    assert (lost.problem, lost.json["retryable"], lost.headers["retry-after"]) == (
        (504, "outcome-unknown"),
        False,
        None,
    )


@pytest.mark.parametrize("error", [ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.LEADER_NOT_AVAILABLE])
def test_temporary_failure_is_503_with_retry_after(broker, http, topic, error):
    broker.faults.fail("Produce", error, times=1)

    reply = http.append(topic, "a")

    assert (reply.problem, reply.headers["retry-after"]) == ((503, "unavailable"), "1")
    assert http.values(topic) == []


def test_default_isolation_hides_open_and_aborted_records(broker, http, topic):
    transact(broker, topic, topic, "committed", end="commit")
    transact(broker, topic, topic, "aborted", end="abort")
    transact(broker, topic, topic, "committed too", end="commit")
    transact(broker, topic, topic, "open", end=None)
    transact(broker, f"{topic}-b", topic, "after open", end="commit")

    page = http.read(topic).json

    assert [record["value"] for record in page["records"]] == ["committed", "committed too"]
    assert (page["next_offset"], page["end_offset"]) == (6, 6)
    assert http.values(topic, "from=2&limit=1") == ["committed too"]
    assert http.values(topic, "from=7") == []
    assert http.values(topic, f"version={page['version']}") == ["committed", "committed too"]
    everything = ["committed", "aborted", "committed too", "open", "after open"]
    assert http.values(topic, "isolation=read_uncommitted") == everything
    assert http.values(topic, f"isolation=read_uncommitted&version={page['version']}") == everything


def test_librdkafka_reads_what_http_wrote_and_the_reverse(broker, http, topic):
    record = {
        "key": {"base64": "/wA="},
        "value": {"json": {"n": 1.5, "é": None}},
        "headers": {"h": "v"},
        "timestamp": 7,
    }
    assert http.post(f"topics/{topic}/records", {"records": [record]}).status == 201
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "compression.type": "zstd"})
    producer.produce(topic, b"\xfe" * 99, "ключ", headers=[("a", None)])
    assert producer.flush(TIMEOUT_S) == 0

    consumer = Consumer({"bootstrap.servers": broker.bootstrap_servers, "group.id": topic, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(topic, 0, 0)])
    message = consumer.poll(TIMEOUT_S)
    consumer.close()
    page = http.read(topic, "from=1").json

    assert (message.key(), message.value().decode()) == (b"\xff\0", '{"n":1.5,"\\u00e9":null}')
    assert (message.headers(), message.timestamp()[1]) == ([("h", b"v")], 7)
    assert [(each["key"], each["value"], each["headers"]) for each in page["records"]] == [
        ("ключ", {"base64": "/v7+" * 33}, [["a", None]])
    ]
    assert http.append(topic, "next", expected_version=page["version"]).status == 201


def test_records_have_the_form_that_the_command_line_prints(broker, http, topic):
    http.post(
        f"topics/{topic}/records", {"records": [{"key": {"base64": "/w=="}, "headers": [["a", "1"], ["a", None]]}]}
    )
    transact(broker, topic, topic, "a", "b", end="commit")

    async def rows(kafka):
        key = client.TopicPartition(topic, 0)
        return [record_row(key, each.record, batch=each.batch) async for each in kafka.consume({key: 0}, ends={key: 3})]

    assert http.read(topic).json["records"] == with_client(broker.bootstrap_servers, rows)


def test_keys_are_partitioned_as_by_the_java_client(http):
    http.post("topics", {"name": "by-key", "partitions": 5})
    keys = [f"key-{number}" for number in range(20)]

    reply = http.post("topics/by-key/records", {"records": [{"key": key, "value": key} for key in keys]})

    for key, at in zip(keys, reply.json["records"], strict=True):
        assert at["partition"] == (murmur2(key.encode()) & 0x7FFFFFFF) % 5
        assert http.values("by-key", f"from={at['offset']}&limit=1", at["partition"]) == [key]


def test_write_that_fails_in_one_partition_reports_which_records_were_written(http):
    http.post("topics", {"name": "partly", "partitions": 2, "config": {"max.message.bytes": 200}})
    small, large = (next(key for key in "abcdef" if murmur2(key.encode()) % 2 == number) for number in (0, 1))

    reply = http.post("topics/partly/records", {"records": [{"key": large, "value": "x" * 300}, {"key": small}]})

    assert (reply.problem, reply.json["retryable"]) == ((413, "partly-done"), False)
    assert reply.json["records"] == [None, {"topic": "partly", "partition": 0, "offset": 0}]


def test_reads_by_version_and_time_return_the_past(broker, http, topic):
    http.append(topic, "a", "b", txn_id="first")
    broker.clock.advance_ms(1_000)
    http.append(topic, "c")
    base = f"topics/{topic}/partitions/0/versions"

    first = http.get(f"{base}/1").json

    assert (first["offset_start"], first["offset_end"], first["idempotency_keys"]) == (0, 1, ["first"])
    assert [each["version"] for each in http.get(base).json["versions"]] == [2, 1, 0]
    assert [each["version"] for each in http.get(f"{base}?before=2&limit=1").json["versions"]] == [1]
    assert http.get(f"{base}?before=0").json["versions"] == []
    assert http.values(topic, "version=1") == http.values(topic, f"as_of={first['timestamp']}") == ["a", "b"]
    assert [each["delta_version"] for each in http.read(topic, "version=2&from=1").json["records"]] == [1, 2]
    assert http.read(topic, "version=2&limit=1").json["next_offset"] == 1
    assert http.read(topic, "version=3").problem == http.get(f"{base}/3").problem == (404, "version-unknown")
    assert http.read(topic, "as_of=5").problem == (410, "version-expired")


def test_read_as_of_a_time_includes_records_that_had_no_version_yet(monkeypatch):
    hold_publications(monkeypatch)
    with Broker(http=True) as broker:
        broker.create_topic("late", config={"message.timestamp.type": "LogAppendTime"})
        producer, times = Producer({"bootstrap.servers": broker.bootstrap_servers}), []
        for value in "ab":
            producer.produce("late", value, partition=0)
            producer.flush(TIMEOUT_S)
            times.append(broker.clock.now_ms())
            broker.clock.advance_ms(1_000)

        found = [Http(broker.http_url).values("late", f"as_of={each}") for each in times]
        broker.kill()  # A clean stop would wait for the delayed publication.

    assert found == [["a"], ["a", "b"]]


def test_read_continues_after_deleted_markers_and_aborted_records(broker, http, topic):
    http.append(topic, "a")
    transact(broker, topic, topic, "aborted", end="abort")
    http.append(topic, "b")
    with_client(broker.bootstrap_servers, lambda kafka: kafka.delete_records({client.TopicPartition(topic, 0): 3}))

    assert http.values(topic, "from=1") == ["b"]
    assert http.read(topic, "from=1&isolation=read_uncommitted").status == 410
    assert "from offset 3" in http.read(topic, "from=0").json["hint"]


def test_offsets_outside_the_log_are_errors(broker, http, topic):
    http.append(topic, "a", "b", "c")
    with_client(broker.bootstrap_servers, lambda kafka: kafka.delete_records({client.TopicPartition(topic, 0): 2}))

    deleted = http.read(topic, "from=1")

    assert (deleted.problem, deleted.json["oldest_offset"]) == ((410, "offset-out-of-range"), 2)
    assert http.read(topic, "version=1").problem == (410, "offset-out-of-range")
    assert http.read(topic, "from=4").problem == (404, "offset-out-of-range")
    assert http.values(topic) == ["c"]


def test_large_records_are_returned_in_bounded_pages(http, topic):
    for number in range(7):
        http.append(topic, str(number) * 1_000_000)

    first = http.read(topic).json
    second = http.read(topic, f"from={first['next_offset']}").json

    assert [[each["value"][0] for each in page["records"]] for page in (first, second)] == [list("01234"), list("56")]


@pytest.mark.parametrize("query", ["from=0", "min_version=2"])
def test_long_poll_returns_when_a_committed_record_arrives(broker, http, topic, query):
    transact(broker, topic, topic, "aborted", end="abort")
    query = query.replace("2", str(http.read(topic).json["version"] + 1))
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(http.values, topic, f"{query}&wait=50s")
        wait_until(lambda: broker.metrics()["exactlog_http_streams"] == 1)
        http.append(topic, "new")

        assert waiting.result() == ["new"]


def test_long_poll_that_times_out_is_empty_unless_it_needs_a_version(http, topic):
    assert http.values(topic, "wait=10ms") == []
    assert http.read(topic, "min_version=1&wait=0.01").problem == (404, "version-unknown")


def next_event(stream):
    """Return the fields of the next event that has data."""
    fields = {}
    while (line := stream.readline().decode()) != "\n" or "data" not in fields:
        assert line, "the stream ended"
        name, _, value = line.rstrip("\n").partition(": ")
        if value:
            fields[name] = value
    return fields | {"data": json.loads(fields["data"])}


def test_stream_sends_committed_records_and_resumes_after_the_last_event(broker, http, topic):
    path = f"topics/{topic}/partitions/0/stream"
    http.append(topic, "line\n\ndata: two")
    with http.open("GET", path) as stream:
        first = next_event(stream)
        transact(broker, topic, topic, "aborted", end="abort")
        http.append(topic, "live")
        second = next_event(stream)
    with http.open("GET", f"{path}?from=end", headers={"Last-Event-ID": "0"}) as stream:
        resumed = next_event(stream)
        assert http.request("DELETE", f"topics/{topic}").status == 204
        last = next_event(stream)

    assert [(each["id"].partition("@")[0], each["data"]["value"]) for each in (first, second)] == [
        ("0", "line\n\ndata: two"),
        ("3", "live"),
    ]
    assert resumed == second
    assert (last["event"], last["data"]["code"]) == ("error", "not-found")
    wait_until(lambda: broker.metrics()["exactlog_http_streams"] == 0)


def test_shutdown_ends_streams_and_a_restart_keeps_the_url():
    with Broker(http=True) as broker:
        http = Http(broker.http_url)
        broker.create_topic("t")
        http.append("t", "kept")
        with http.open("GET", "topics/t/partitions/0/stream?from=end") as stream:
            broker.restart()
            assert re.fullmatch(rb"id: 0@[0-9a-f]{32}\.0\n\n", stream.read())
        broker.kill()
        broker.restart()

        assert http.values("t") == ["kept"]


@pytest.mark.parametrize("path", ["partitions/0/batch", "records"])
def test_bare_array_is_rejected_with_the_object_to_send(http, topic, path):
    response = http.post(f"topics/{topic}/{path}", [{"value": "tea"}])

    assert response.status == 400
    assert '{"records": [...]}' in response.json["hint"]
