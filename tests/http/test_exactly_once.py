"""`transactions:run`: atomicity, idempotency keys, and retries through crashes."""

import asyncio
import json
import random
import re
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from threading import Event

import pytest

from demo.served_broker import ServedBroker
from exactlog.client import NewRecord
from exactlog.core.model.error_code import ErrorCode
from exactlog.http.operations import idempotency_keys, transaction_runner
from exactlog.http.operations.idempotency_keys import KEYS_TOPIC
from exactlog.testing import Broker
from tests.http.support import Http, commit_offset, committed_values, with_client
from tests.support.waiting import wait_until

DAY_MS = 86_400_000


def writing(topic, *values):
    return {"records": [{"topic": topic, "partition": 0, "value": value} for value in values]}


def test_records_and_offsets_commit_together_and_a_retry_replays_the_result(http, topic):
    http.post("topics", {"name": f"{topic}-b", "partitions": 2})
    records = [{"topic": topic, "value": "a"}, {"topic": f"{topic}-b", "partition": 1, "value": "b"}]
    body = {"records": records, "offsets": [{"group": topic, "topic": topic, "partition": 0, "offset": 1}]}

    first, second = http.run(body, topic), http.run(dict(reversed(body.items())), topic)

    positions = [{"topic": topic, "partition": 0, "offset": 0}, {"topic": f"{topic}-b", "partition": 1, "offset": 0}]
    assert (first.status, first.json) == (201, {"records": positions, "replayed": False})
    assert (second.status, second.json) == (201, {"records": positions, "replayed": True})
    assert second.headers["idempotency-replayed"] == "true"
    assert (http.values(topic), http.values(f"{topic}-b", partition=1)) == (["a"], ["b"])
    assert http.get(f"groups/{topic}").json["offsets"][0]["committed_offset"] == 1
    assert http.run({"records": records}, topic).problem == (422, "payload-differs")


def test_receipt_has_the_documented_format(http):
    http.post("topics", {"name": "orders"})
    http.run(writing("orders", "paid"), "order-17")

    receipts = {each["key"]: each["value"] for each in http.read(KEYS_TOPIC).json["records"]}

    digest = "7eda6bb7a161c80dd91f4c0bf1a67e8d1fb401927872ac7d96175d4c8c48bbb5"  # stored receipts depend on this value
    start, topic_ids = receipts["order-17"].split(',"topic_ids":')
    assert start == '{"request":"' + digest + '","positions":[[0,0]],"format_version":2'
    assert re.fullmatch(r'\["[0-9a-f-]{36}"\]}', topic_ids)


def test_receipt_of_format_1_is_replayed(broker, http, topic):
    first = http.run(writing(topic, "paid"), topic)
    (stored,) = [json.loads(each["value"]) for each in http.read(KEYS_TOPIC).json["records"] if each["key"] == topic]
    old = json.dumps({"request": stored["request"], "positions": stored["positions"], "format_version": 1})
    with_client(
        broker.bootstrap_servers, lambda client: client.produce(KEYS_TOPIC, [NewRecord(old.encode(), b"old-key")])
    )

    assert http.run(writing(topic, "paid"), "old-key").json["records"] == first.json["records"]
    assert http.values(topic) == ["paid"]


def test_failed_transaction_commits_nothing_and_does_not_use_up_its_key(http, topic):
    http.post("topics", {"name": f"{topic}-small", "config": {"max.message.bytes": 100}})
    records = [{"topic": topic, "value": "a"}, {"topic": f"{topic}-small", "value": "x" * 200}]
    offsets = [{"group": topic, "topic": topic, "partition": 0, "offset": 1}]

    assert http.run({"records": records, "offsets": offsets}, topic).status == 413
    assert http.run({"records": [records[0], {"topic": "missing"}]}, topic).problem == (404, "not-found")
    assert http.get(f"groups/{topic}").status == 404
    assert http.run(writing(topic, "b"), topic).status == 201
    assert http.values(topic) == ["b"]


def test_concurrent_requests_apply_each_key_once(http, topic):
    with ThreadPoolExecutor(12) as pool:
        replies = list(pool.map(lambda n: http.run(writing(topic, str(n % 3)), f"{topic}-{n % 3}"), range(12)))

    assert [reply.status for reply in replies] == [201] * 12
    assert sum(not reply.json["replayed"] for reply in replies) == 3
    assert sorted(http.values(topic)) == ["0", "1", "2"]


def test_records_with_an_idempotency_key_are_written_once(http, topic):
    for _ in range(2):
        assert http.post(f"topics/{topic}/records", {"records": [{}]}, {"Idempotency-Key": topic}).status == 201

    assert http.values(topic) == [None]


def test_retry_after_an_unknown_outcome_fences_the_open_attempt(broker, http, topic):
    broker.faults.fail("EndTxn", ErrorCode.UNKNOWN_SERVER_ERROR, times=1)

    first = http.run(writing(topic, "a"), topic)
    assert (first.problem, first.json["retryable"], http.values(topic)) == ((504, "outcome-unknown"), True, [])
    second = http.run(writing(topic, "a"), topic)

    assert (second.status, second.json["replayed"]) == (201, False)
    assert (http.values(topic), http.values(topic, "isolation=read_uncommitted")) == (["a"], ["a", "a"])


def test_transactions_follow_each_other_under_transaction_version_1():
    with Broker(http=True, config={"transaction.version": 1}) as broker:
        http = Http(broker.http_url)
        broker.create_topic("t")

        assert [http.run(writing("t", value)).status for value in "abc"] == [201] * 3
        assert http.values("t") == ["a", "b", "c"]


def test_restart_aborts_an_interrupted_transaction_without_a_retry():
    with Broker(http=True) as broker:
        http = Http(broker.http_url)
        broker.create_topic("t")
        broker.faults.fail("EndTxn", ErrorCode.UNKNOWN_SERVER_ERROR, times=1)
        assert http.run(writing("t", "interrupted")).status == 504
        http.append("t", "later")
        broker.kill()
        broker.restart()

        assert http.values("t", "wait=20") == ["later"]


@pytest.mark.parametrize("default_policy", ["delete", "compact"])
def test_keys_expire_after_a_day_and_a_full_index_rejects_only_new_keys(monkeypatch, default_policy):
    monkeypatch.setattr(idempotency_keys, "IDEMPOTENCY_KEYS_MAX", 2)
    with Broker(http=True, config={"in.memory": True, "log.cleanup.policy": default_policy}) as broker:
        http = Http(broker.http_url)
        broker.create_topic("t", config={"cleanup.policy": "delete"})
        assert [http.run(writing("t", key), key).status for key in "abc"] == [201, 201, 503]
        broker.clock.advance_ms(DAY_MS - 600_000)
        assert http.run(writing("t", "a"), "a").json["replayed"]
        broker.clock.advance_ms(1_200_000)
        wait_until(lambda: http.get(f"topics/{KEYS_TOPIC}").json["partitions"][0]["log_start_offset"] > 0)

        assert [http.run(writing("t", key), key).json["replayed"] for key in "ac"] == [False, False]
        assert http.values("t") == ["a", "b", "a", "c"]


def test_keys_topic_is_hidden_and_cannot_be_changed_by_accident(http, topic):
    http.run(writing(topic, "a"), topic)

    assert KEYS_TOPIC not in [each["topic"] for each in http.get("topics").json["topics"]]
    assert http.append(KEYS_TOPIC, "x").status == http.request("DELETE", f"topics/{KEYS_TOPIC}").status == 400


def test_keys_work_again_after_a_kafka_client_deletes_their_topic(broker, http, topic):
    http.run(writing(topic, "a"), f"{topic}-a")
    with_client(broker.bootstrap_servers, lambda client: client.delete_topic(KEYS_TOPIC))

    assert [http.run(writing(topic, "b"), f"{topic}-b").json["replayed"] for _ in range(2)] == [False, True]
    assert http.values(topic) == ["a", "b"]


def test_key_whose_receipt_was_compacted_away_does_not_get_the_next_receipt(broker, http, topic, monkeypatch):
    broker.faults.fail("EndTxn", ErrorCode.UNKNOWN_SERVER_ERROR, times=1)
    assert http.run(writing(topic, "same"), f"{topic}-aborted").status == 504
    assert http.run(writing(topic, "same"), f"{topic}-committed").status == 201
    scan = idempotency_keys.scan

    def without_aborted(*arguments, states, limit):
        return scan(*arguments, states=states - {"aborted"}, limit=limit)

    monkeypatch.setattr(idempotency_keys, "scan", without_aborted)

    assert not http.run(writing(topic, "same"), f"{topic}-aborted").json["replayed"]
    assert http.values(topic) == ["same", "same"]


def test_retry_of_a_conditional_batch_gets_its_first_result_instead_of_a_conflict(http, topic):
    replies = [http.append(topic, "a", expected_version=0, txn_id="key") for _ in range(2)]

    assert [(reply.status, reply.json["version"]) for reply in replies] == [(201, 1)] * 2
    assert http.values(topic) == ["a"]


def transfer(number):
    records = [{"topic": topic, "value": str(number)} for topic in ("debits", "credits")]
    return {
        "records": records,
        "offsets": [{"group": f"g{number % 4}", "topic": "debits", "partition": 0, "offset": number}],
    }


def start(broker, **options):
    broker.start(**options)
    return Http(broker.ready["http_url"])


@pytest.mark.slow
@pytest.mark.quick
def test_retries_through_a_kill_before_and_after_the_commit_leave_each_record_once(tmp_path):
    broker = ServedBroker(tmp_path / "data", log=tmp_path / "log", options=("--http-port", "0"))
    try:
        http = start(broker, kill_at="txn.end.before_prepare")
        for name in ("debits", "credits"):
            http.post("topics", {"name": name})
        with pytest.raises((OSError, HTTPException)):
            http.run(transfer(1), "key")
        broker.wait_killed()
        broker.kill()
        assert not start(broker).run(transfer(1), "key").json["replayed"]
        broker.kill()  # the client acts as if this had lost the response
        http = start(broker)

        assert http.run(transfer(1), "key").json["replayed"]
        assert http.values("debits", "isolation=read_uncommitted") == ["1", "1"]
        assert committed_values(broker.address, "debits") == committed_values(broker.address, "credits") == ["1"]
        assert http.get("groups/g1").json["offsets"][0]["committed_offset"] == 1
    finally:
        broker.kill()


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["journal", "files"])
def test_retries_through_ten_kills_leave_each_record_once(tmp_path, engine):
    options = ("--http-port", "0", "--set", f"commit.engine={engine}")
    broker = ServedBroker(tmp_path / "data", log=tmp_path / "log", options=options)
    acknowledged, failures, is_over, gave_up = {}, [], Event(), Event()

    def work(number):
        while not is_over.is_set():
            while number not in acknowledged:
                try:
                    reply = http.run(transfer(number), f"key-{number}")
                except OSError, HTTPException:
                    failures.append(number)
                    if gave_up.wait(0.05):
                        return
                    continue
                assert reply.status in {201, 503, 504}, reply
                if reply.status == 201:
                    acknowledged[number] = reply.json["records"][0]["offset"]
            number += 4

    with ThreadPoolExecutor(4) as pool:
        try:
            http = start(broker)
            for name in ("debits", "credits"):
                http.post("topics", {"name": name})
            workers = [pool.submit(work, number) for number in range(4)]
            for _ in range(10):
                target = len(acknowledged) + 8
                wait_until(lambda: len(acknowledged) >= target)  # noqa: B023
                time.sleep(random.uniform(0, 0.02))
                broker.kill()
                http = start(broker)
            is_over.set()
            for worker in workers:
                worker.result(60)

            debits = http.read("debits", "limit=10000").json["records"]
            assert sorted((int(each["value"]), each["offset"]) for each in debits) == sorted(acknowledged.items())
            assert sorted(map(int, committed_values(broker.address, "credits"))) == sorted(acknowledged)
            assert len(set(failures)) >= 10
        finally:
            is_over.set()
            gave_up.set()
            broker.kill()


def prepare_step(http, topic):
    """Read as the manual's worker does, and return the request that copies the records to `TOPIC-out`."""
    group = http.get(f"groups/{topic}")
    start = group.json["offsets"][0]["committed_offset"] if group.status == 200 else None
    page = http.read(topic, f"from={start or 0}").json
    offset = {"group": topic, "topic": topic, "partition": 0, "offset": page["next_offset"], "expected_offset": start}
    offset["log_id"] = page["log_id"]
    return writing(f"{topic}-out", *(each["value"] for each in page["records"])) | {"offsets": [offset]}


@pytest.fixture
def step(http, topic):
    http.post("topics", {"name": f"{topic}-out"})
    http.append(topic, "a", "b")
    return lambda: prepare_step(http, topic)


def test_conditional_worker_continues_after_an_idle_step_and_a_reset(broker, http, topic, step):
    statuses = [http.run(step()).status for _ in range(2)]
    http.append(topic, "c")
    statuses.append(http.run(step()).status)
    stale = step()
    commit_offset(broker, topic, topic, 1)

    rejected = http.run(stale)

    assert (rejected.problem, rejected.json["current_offset"]) == ((409, "offset-conflict"), 1)
    assert [*statuses, http.run(step()).status] == [201] * 4
    assert http.values(f"{topic}-out") == ["a", "b", "c", "b", "c"]


def test_first_step_on_a_recreated_topic_commits_nothing(http, topic, step):
    stale = step()
    http.request("DELETE", f"topics/{topic}")
    http.post("topics", {"name": topic})
    http.append(topic, "x", "y", "z")

    assert http.run(stale).problem == (409, "log-changed")
    assert http.run(step()).status == 201
    assert http.values(f"{topic}-out") == ["x", "y", "z"]


def test_log_id_holds_for_part_of_a_page_that_spans_a_restart():
    with Broker(http=True, config={"flush.mode": "none"}) as broker:
        http = Http(broker.http_url)
        broker.create_topic("t")
        http.append("t", "a")
        broker.restart()
        http.append("t", "b")
        offset = {"group": "g", "topic": "t", "partition": 0, "offset": 1, "log_id": http.read("t").json["log_id"]}

        assert http.run({"offsets": [offset]}).status == 201


def test_conditional_offset_past_the_end_commits_nothing(http, topic, step):
    request = step()
    request["offsets"][0]["offset"] = 3
    del request["offsets"][0]["log_id"]

    assert http.run(request).problem == (409, "log-changed")
    assert http.values(f"{topic}-out") == []


def test_one_of_many_workers_from_the_same_offset_commits(http, topic, step):
    request = step()

    with ThreadPoolExecutor(8) as pool:
        replies = list(pool.map(http.run, [request] * 8))

    assert sorted((each.status, each.json.get("current_offset")) for each in replies) == [(201, None)] + [(409, 2)] * 7
    assert http.values(f"{topic}-out") == ["a", "b"]


def test_reset_during_a_conditional_transaction_is_not_overwritten(http, topic, step, monkeypatch):
    async def produce_and_reset(*arguments, **options):
        await asyncio.to_thread(http.run, {"offsets": [{"group": topic, "topic": topic, "partition": 0, "offset": 1}]})
        return await produce(*arguments, **options)

    request, produce = step(), transaction_runner._produce

    def produce_next(*arguments, **options):
        return calls.pop(0)(*arguments, **options)

    calls = [produce_and_reset, produce]
    monkeypatch.setattr(transaction_runner, "_produce", produce_next)

    assert http.run(request).json["current_offset"] == 1
    assert http.values(f"{topic}-out") == []


def test_expected_offset_is_part_of_the_request_that_a_key_names(http, topic, step):
    request = step()

    assert [http.run(request, topic).json["replayed"] for _ in range(2)] == [False, True]
    request["offsets"][0]["expected_offset"] = 2
    assert http.run(request, topic).problem == (422, "payload-differs")
