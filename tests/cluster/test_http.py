"""HTTP on the members of a cluster."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from prometheus_client.parser import text_string_to_metric_families

from exactlog.testing import Cluster
from tests.cluster.support import FAST, WAIT_S
from tests.http.support import Http, transact
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TRANSACTION = {"records": [{"topic": "orders", "partition": 0, "value": "in a transaction"}]}


@pytest.fixture
def cluster():
    with Cluster(config=FAST, member_config={2: {"broker.rack": "<b>"}}, http=True, log_file_bytes=4096) as running:
        assert http(running, running.leader).post("topics", {"name": "orders"}).status == 201
        for node_id in (1, 2, 3):
            wait_until(lambda: is_ready(running, node_id))  # noqa: B023  called immediately
            # A follower redirects reads of a topic whose creation it has not applied yet.
            wait_until(lambda: http(running, node_id).read("orders").status == 200)  # noqa: B023
        yield running


def http(cluster, node_id):
    return Http(cluster.http_url(node_id))


def is_ready(cluster, node_id):
    return http(cluster, node_id).get("/readyz").status == 200


def a_follower(cluster):
    return max({1, 2, 3} - {cluster.leader})


def metrics(member):
    families = text_string_to_metric_families(member.get("/metrics").body.decode())
    return {(sample.name, *sample.labels.values()): sample.value for family in families for sample in family.samples}


def until_definite(send):
    """Retry a request as a client would."""
    replies = []
    wait_until(lambda: replies.append(send()) or replies[-1].status not in (503, 504))
    return replies[-1]


@pytest.mark.quick
@pytest.mark.slow
def test_redirect_keeps_the_path_prefix_and_a_follower_responds_to_preflights():
    origin = {"Origin": "https://app.example"}
    config = FAST | {"http.path.prefix": "/kafka", "http.cors.origins": origin["Origin"]}
    with Cluster(config=config, http=True) as running:
        node_id = a_follower(running)
        wait_until(lambda: is_ready(running, node_id))
        follower, path = http(running, node_id), "/kafka/api/v1/topics"

        assert follower.get(path).headers["location"] == running.http_url(running.leader) + path
        assert follower.request("OPTIONS", path, None, origin | {"Access-Control-Request-Method": "GET"}).status == 204


def test_follower_serves_reads_and_redirects_everything_else(cluster):
    leader, follower = http(cluster, cluster.leader), http(cluster, a_follower(cluster))
    for count in range(1, 4):
        version = leader.append("orders", str(count)).json["version"]
        assert follower.values("orders", f"min_version={version}&from={count - 1}&wait=60") == [str(count)]
    assert follower.values("orders", f"version={version - 1}") == ["1", "2"]
    partition = "/api/v1/topics/orders/partitions/0"
    for path in (f"{partition}/versions", f"{partition}/versions/{version}"):
        assert follower.get(path).json == leader.get(path).json
    for method, path in (
        ("POST", f"{partition}/batch"),
        ("DELETE", "/api/v1/topics/orders"),
        ("GET", "/api/v1/groups/a%2Fb%20c"),
        ("GET", "/api/v1/topics/unknown/partitions/0/records"),
        ("GET", f"{partition}/records?from=4&limit=1"),
        ("GET", f"{partition}/records?min_version={version + 1}"),
        ("GET", f"{partition}/versions/{version + 1}"),
        ("GET", "/topics"),
    ):
        reply = follower.request(method, path, {"records": [{"value": "x"}]} if method == "POST" else None)
        assert (reply.problem, reply.headers["location"]) == ((307, "not-leader"), leader.url + path)
    assert follower.read("orders", "limit=x").problem == (400, "usage")
    assert leader.values("orders") == ["1", "2", "3"]


def test_stream_on_a_follower_delivers_records_and_ends_when_the_member_is_cut_off(cluster):
    node_id = a_follower(cluster)
    leader, follower = http(cluster, cluster.leader), http(cluster, node_id)
    wait_until(lambda: follower.read("orders").status == 200)
    with follower.open("GET", "topics/orders/partitions/0/stream") as response:
        leader.append("orders", "live")
        events = (json.loads(line[6:]) for line in response if line.startswith(b"data: "))
        assert next(events)["value"] == "live"
        cluster.isolate(node_id)
        assert [event["status"] for event in events] == [503]
    for reply in (follower.read("orders"), follower.append("orders", "x"), follower.get("/readyz")):
        assert (reply.problem, reply.headers["retry-after"]) == ((503, "unavailable"), "1")
    assert follower.get("/livez").status == follower.get("/cluster").status == 200
    assert follower.get("cluster").json["leader"] is None
    assert metrics(follower)["exactlog_cluster_has_leader",] == 0


@pytest.mark.quick
def test_deposed_leader_reports_an_unknown_outcome_and_keys_hold_on_its_successor(cluster):
    node_id = cluster.leader
    old, key = http(cluster, node_id), {"Idempotency-Key": "batch"}
    appended, committed = old.append("orders", "in a batch", headers=key), old.run(TRANSACTION, "transaction")
    assert appended.status == committed.status == 201
    late = {"Idempotency-Key": "late"}
    cluster.isolate(node_id)
    reply = old.append("orders", "in doubt", headers=late)
    # On a slow machine, the lease can end before the request arrives. It is then rejected.
    assert reply.problem in {(504, "outcome-unknown"), (503, "unavailable")}
    assert reply.json["retryable"]
    new = http(cluster, cluster.leader)
    assert new.url != old.url
    assert until_definite(lambda: new.append("orders", "in a batch", headers=key)).json == appended.json
    assert until_definite(lambda: new.run(TRANSACTION, "transaction")).json["records"] == committed.json["records"]
    version = new.append("orders", "in doubt", headers=late).json["version"]
    cluster.heal()
    wait_until(lambda: is_ready(cluster, node_id))
    assert old.values("orders", f"min_version={version}&wait=60") == ["in a batch", "in a transaction", "in doubt"]
    assert old.append("orders", "x").headers["location"].startswith(new.url)


def test_keyed_writes_during_failovers_and_handovers_are_applied_once(cluster):
    def write(number):
        def send():
            member, value = http(cluster, cluster.leader), str(number)
            try:
                if number % 2:
                    return member.append("orders", value, headers={"Idempotency-Key": value}).status
                return member.run({"records": [{"topic": "orders", "value": value}]}, value).status
            except OSError:
                return 504

        statuses = []
        wait_until(lambda: statuses.append(send()) or statuses[-1] not in (307, 503, 504))
        assert statuses[-1] == 201

    written, is_done = [], False

    def write_until_done():
        while not is_done:
            write(len(written))
            written.append(str(len(written)))

    with ThreadPoolExecutor() as threads:
        writing = threads.submit(write_until_done)
        try:
            for change in ("kill", "handover", "kill"):
                count, old = len(written), cluster.leader
                wait_until(lambda: len(written) >= count + 3 or writing.done())  # noqa: B023  called immediately
                if change == "handover":
                    cluster.handover(a_follower(cluster))
                else:
                    cluster.kill(old)
                    assert cluster.leader != old
                    cluster.restart(old)
                cluster.wait_in_sync()
        finally:
            is_done = True
        writing.result(WAIT_S)
    leader = http(cluster, cluster.leader)
    assert leader.values("orders", "limit=10000") == written


def test_members_report_their_roles_in_the_api_the_metrics_and_the_console(cluster):
    old = cluster.leader
    first_epoch = http(cluster, old).get("cluster").json["epoch"]
    cluster.kill(old)
    leader_id = cluster.leader
    (follower_id,) = {1, 2, 3} - {old, leader_id}
    leader, follower = http(cluster, leader_id), http(cluster, follower_id)
    wait_until(lambda: follower.get("cluster").json["in_sync"] == sorted((leader_id, follower_id)))
    described = follower.get("cluster").json
    assert (described["node_id"], described["role"], described["leader"]) == (follower_id, "follower", leader_id)
    assert [(each["http_url"], each["rack"]) for each in described["members"]] == [
        (cluster.http_url(1), None),
        (cluster.http_url(2), "<b>"),
        (cluster.http_url(3), None),
    ]
    for member, role in ((leader, "leader"), (follower, "follower")):
        found = metrics(member)
        assert found["exactlog_cluster_role", role] == found["exactlog_cluster_has_leader",] == 1
        assert found["exactlog_cluster_epoch",] == described["epoch"]
        assert found["exactlog_cluster_failovers_total",] == described["epoch"] - first_epoch >= 1
        assert (found["exactlog_cluster_in_sync_members",], found["kafka_brokers",]) == (2, 3)
        assert found["exactlog_cluster_member_in_sync", str(old)] == 0
        page = member.get("/cluster").body.decode()
        assert "2 of 3" in page
        assert "&lt;b&gt;" in page
    cluster.restart(old)
    cluster.wait_in_sync()
    cluster.kill(old)
    for _ in range(3):
        assert leader.append("orders", "x" * 5000).status == 201
    found = metrics(leader)
    assert found["exactlog_cluster_follower_lag_entries", str(old)] >= 3
    assert found["exactlog_cluster_follower_lag_entries", str(follower_id)] == 0
    wait_until(lambda: metrics(leader)["exactlog_cluster_hint_bytes",] > 5000)
    for path in ("/", "/topics", "/groups", "/transactions", "/api/v1/groups", "/api/v1/topics/orders"):
        assert leader.get(path).status == 200


def test_every_member_reads_past_an_open_transaction_as_of_a_time(cluster):
    transact(cluster, "slow", "orders", "open", end=None)
    transact(cluster, "quick", "orders", "committed", end="commit")
    as_of = f"as_of={time.time_ns() // 10**6}&skip_open=true"

    for node_id in (a_follower(cluster), cluster.leader):
        member = http(cluster, node_id)
        wait_until(lambda: member.read("orders", "isolation=read_uncommitted").json["end_offset"] == 3)  # noqa: B023
        assert member.values("orders", as_of) == ["committed"]
        assert member.read("orders", as_of).json["resume_offset"] == 0
