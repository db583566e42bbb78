"""Topics, groups, transactions, metrics and health."""

import errno
from urllib.parse import quote

from confluent_kafka import Consumer
from prometheus_client.parser import text_string_to_metric_families

from exactlog.client import NewRecord
from exactlog.http.operations import groups, topics, transactions
from exactlog.node.node import Node
from exactlog.testing import Broker, FailingFilesystem
from tests.http.support import Http, commit_offset, transact
from tests.support.waiting import wait_until


def test_topic_is_created_changed_and_deleted(http):
    created = http.post("topics", {"name": "life", "partitions": 2, "config": {"retention.ms": 60_000}})
    again = http.post("topics", {"name": "life"})
    changed = http.request(
        "PATCH", "topics/life", {"partitions": 3, "config": {"retention.ms": None, "segment.ms": "9"}}
    )

    assert (created.status, created.json["partitions"], again.status) == (201, 2, 409)
    assert created.json | {"partitions": 3} in http.get("topics").json["topics"]
    assert {each["name"]: each["value"] for each in changed.json["configs"] if not each["is_default"]} == {
        "segment.ms": "9"
    }
    assert http.append("life", "a", partition=2).status == 201
    assert [each["end_offset"] for each in http.get("topics/life").json["partitions"]] == [0, 0, 1]
    assert http.request("PATCH", "topics/life", {"partitions": 1}).status == 400
    assert http.request("PATCH", "topics/life", {"config": {"no.such.key": "1"}}).status == 400
    assert http.request("DELETE", "topics/life").status == 204
    assert http.get("topics/life").problem == http.append("life", "a").problem == (404, "not-found")


def test_topic_change_that_times_out_is_unknown_because_it_may_be_applied(broker, http, monkeypatch):
    monkeypatch.setattr(topics, "TOPIC_CHANGE_TIMEOUT_MS", 20)
    broker.faults.delay("CreateTopics", 5_000, times=1)

    reply = http.post("topics", {"name": "slow"})

    assert (reply.problem, reply.json["retryable"]) == ((504, "outcome-unknown"), False)
    wait_until(lambda: http.get("topics/slow").status == 200)


def test_cluster_names_the_kafka_address(broker, http):
    assert http.get("cluster").json["brokers"] == [{"node_id": 1, "host": "127.0.0.1", "port": broker.port}]


def test_lag_counts_neither_markers_nor_aborted_records(broker, http, topic, monkeypatch):
    transact(broker, topic, topic, "a", "b", end="commit")
    transact(broker, topic, topic, "aborted", end="abort")
    transact(broker, topic, topic, "c", end="commit")

    def lag_at(offset):
        commit_offset(broker, topic, topic, offset)
        (found,) = http.get(f"groups/{topic}").json["offsets"]
        assert found["offset_lag"] == max(0, 7 - offset)
        return found["unread"], found["unread_is_exact"]

    assert [lag_at(offset) for offset in (0, 1, 2, 6, 7, 99)] == [(lag, True) for lag in (3, 2, 1, 0, 0, 0)]
    monkeypatch.setattr(groups, "LAG_BATCHES_MAX", 2)
    assert lag_at(0) == (6, False)


def test_open_transaction_names_the_waiting_groups_and_can_be_aborted(broker, http, topic):
    name = f"{topic}/pay 7"
    path = f"transactions/{quote(name, safe='')}"
    transact(broker, name, topic, "a", end="commit")
    transact(broker, name, topic, "stuck", end=None)
    http.append(topic, "b")
    commit_offset(broker, f"{topic}-waiting", topic, 1)  # only a marker lies between this and the transaction
    commit_offset(broker, f"{topic}-behind", topic, 0)

    found = http.get(path).json
    aborted = http.post(f"{path}:abort")

    assert (found["state"], found["partitions"][0]["start_offset"]) == ("Ongoing", 2)
    assert found["partitions"][0]["waiting_groups"] == aborted.json["unblocked_groups"] == [f"{topic}-waiting"]
    assert http.values(topic) == ["a", "b"]
    assert name in [each["transactional_id"] for each in http.get("transactions").json["transactions"]]
    assert http.post(f"{path}:abort").problem == (409, "transaction-state")
    assert http.post("transactions/unknown:abort").problem == (404, "not-found")


def test_abort_fails_if_the_producer_commits_first(http, topic, monkeypatch):
    describe = transactions.describe_transaction

    async def describe_and_commit(caller, name):
        producer = (await caller.client()).transactional_producer(name)
        await producer.begin()
        await producer.produce(topic, [NewRecord(b"paid")], partition=0)
        found = await describe(caller, name)
        await producer.commit()
        return found

    monkeypatch.setattr(transactions, "describe_transaction", describe_and_commit)

    assert http.post(f"transactions/{topic}:abort").problem == (409, "transaction-state")
    assert http.values(topic) == ["paid"]


def test_metrics_parse_and_have_the_right_values(broker, http, topic):
    group = f'{topic} "\\\n'
    http.append(topic, "a", "b")
    http.append(topic, "c", expected_version=0)
    transact(broker, topic, topic, "open", end=None)
    commit_offset(broker, group, topic, 1)
    broker.clock.advance_ms(5_000)

    families = list(text_string_to_metric_families(http.get("/metrics").body.decode()))

    def value(name, **labels):
        samples = (sample for family in families for sample in family.samples)
        (found,) = (each.value for each in samples if each.name == name and labels.items() <= each.labels.items())
        return found

    assert len({family.name for family in families}) == len(families)
    assert all(family.documentation and family.type != "unknown" for family in families)
    assert value("kafka_server_brokertopicmetrics_messagesin_total", topic=topic) == 3
    assert (
        value("kafka_log_log_size", topic=topic)
        > value("kafka_server_brokertopicmetrics_bytesin_total", topic=topic)
        > 0
    )
    assert value("kafka_cluster_partition_laststableoffsetlag", topic=topic) == 1
    assert value("kafka_consumergroup_lag", consumergroup=group) == 1
    assert value("exactlog_transaction_age_seconds_max") >= 5
    assert value("exactlog_request_seconds_count", api="Produce") == value(
        "kafka_network_requestmetrics_requests_total", request="Produce"
    )
    assert (
        value("exactlog_http_requests_total", route="/api/v1/topics/{topic}/partitions/{partition}/batch", status="409")
        == 1
    )
    for name in ("delta_conflicts_total", "transactions_open", "fsync_seconds_count", "disk_free_bytes"):
        assert value(f"exactlog_{name}") >= 1


def test_offline_partition_gives_503_while_the_broker_stays_ready():
    with Broker(http=True) as broker:
        http = Http(broker.http_url)
        for name in ("broken", "fine"):
            broker.create_topic(name)
            http.append(name, "a")
        broker.restart()  # partitions are opened on first use
        for path in broker.data_dir.glob("topic=broken-*/_delta_log/*"):
            path.write_text("corrupt")

        assert http.read("broken").problem == http.append("broken", "b").problem == (503, "unavailable")
        assert http.values("fine") == ["a"]
        assert http.get("/livez").status == http.get("/metrics").status == http.get("/topics").status == 200
        assert http.get("/readyz").json == {"status": "ok", "notes": ["offline partitions: 1"]}


def test_broker_whose_coordinator_cannot_load_is_live_but_not_ready():
    with Broker(http=True) as broker:
        http = Http(broker.http_url)
        broker.create_topic("t")
        commit_offset(broker, "g", "t", 0)
        broker.restart()  # partitions are opened on first use
        for path in broker.data_dir.glob("topic=__consumer_offsets-*/_delta_log/*"):
            path.write_text("corrupt")

        assert (http.get("/livez").status, http.get("/readyz").problem) == (200, (503, "unavailable"))


def broker_on(files, directory):
    files.make_directories(str(directory))
    return Broker(directory, http=True, make_node=lambda config, clock: Node(config, clock=clock, filesystem=files))


def test_full_disk_gives_503_and_writes_resume_when_there_is_space(tmp_path):
    files = FailingFilesystem()
    with broker_on(files, tmp_path) as broker:
        http = Http(broker.http_url)
        broker.create_topic("t")
        http.append("t", "before")
        files.capacity_bytes = files.used_bytes

        full = http.append("t", "x" * 10_000)

        assert (full.problem, full.headers["retry-after"]) == ((503, "unavailable"), "1")
        assert http.get("/readyz").json["notes"] == ["partitions whose last write failed: 1"]
        files.capacity_bytes = None
        assert http.append("t", "after").status == 201
        assert http.values("t") == ["before", "after"]


def test_append_whose_version_cannot_be_published_is_unknown_and_safe_to_retry(tmp_path):
    files = FailingFilesystem()
    with broker_on(files, tmp_path) as broker:
        http = Http(broker.http_url)
        broker.create_topic("t")
        with files.fail("link", "rename", path_pattern="*/_delta_log/*", error=errno.ENOSPC, times=None):
            reply = http.append("t", "a", txn_id="key")
            assert (reply.problem, http.values("t")) == ((504, "outcome-unknown"), ["a"])
            assert "partitions that cannot publish a version: 1" in http.get("/readyz").json["notes"]

        wait_until(lambda: http.append("t", "a", txn_id="key").status == 201)
        assert http.values("t") == ["a"]


def test_every_console_page_renders_for_a_broker_in_memory_with_a_group_member():
    with Broker(http=True, config={"in.memory": True}) as broker:
        http = Http(broker.http_url)
        assert [http.get(path).status for path in ("/", "/topics", "/transactions", "/groups")] == [200] * 4
        broker.create_topic("t", 2)
        http.post("topics/t/partitions/0/batch", {"records": [{"value": {"base64": "/w=="}, "key": "\u202e" * 999}]})
        transact(broker, "id", "t", "open", end=None)
        consumer = Consumer({"bootstrap.servers": broker.bootstrap_servers, "group.id": "g", "client.id": "reader-1"})
        consumer.subscribe(["t"])
        wait_until(lambda: consumer.poll(0.01) or consumer.assignment())
        expected = {
            "/groups": b"Stable",
            "/group?id=g": b"reader-1",
            "/topics/t?live=true": b"\\u202e\xe2\x80\xa6 (2.9 KiB)",
            "/topics/t?version=1": b"0xff",
            "/topics/t/versions": b"Appended offset 1",
            "/topics/t/details": b"retention.ms",
            "/transaction?id=id": b"Ongoing",
            "/transaction/abort?id=id": b"Abort the transaction",
            "/topics/missing": b"Topic missing does not exist",
            "/static/htmx-LICENSE.txt": b"Zero-Clause BSD",
        }

        pages = {path: http.get(path, {"Accept": "text/html"}).body for path in expected}
        consumer.close()

    assert [path for path, text in expected.items() if text not in pages[path]] == []
