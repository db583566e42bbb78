"""The example and the alerts of docs/outbox.md, and the timeouts guide's handler behind an outbox."""

import json
import runpy
import subprocess

import pytest
from fastapi.testclient import TestClient

from exactlog.eos import RecordFailedError
from exactlog.monitoring import collector
from tests.architecture.snippets import blocks
from tests.architecture.tree import PROJECT
from tests.conformance.eos import outboxes
from tests.conformance.eos.outboxes import Shop, on_sqlite, values
from tests.peers.debian_programs import unpacked
from tests.peers.gate import skip_without_peer
from tests.support.waiting import TIMEOUT_S, wait_until

url, shop, broker = outboxes.url, outboxes.shop, outboxes.broker


@pytest.mark.slow
def test_example_counts_a_repeated_webhook_once(broker, tmp_path, monkeypatch):
    broker.create_topic("payments")
    monkeypatch.setenv("SHOP_BROKER", broker.bootstrap_servers)
    monkeypatch.setenv("SHOP_DB", str(tmp_path / "shop.db"))
    with TestClient(runpy.run_path(PROJECT / "examples/webhooks/webhooks.py")["app"]) as web:
        webhooks = [("w1", 700), ("w1", 700), ("w2", 1)]
        results = [web.post(f"/payments?webhook_id={name}&customer=ada&cents={cents}") for name, cents in webhooks]

        wait_until(lambda: web.get("/totals/ada").json() % 10)

        assert [each.json()["is_new"] for each in results] == [True, False, True]
        assert (web.get("/totals/ada").json(), web.get("/livez").status_code) == (701, 200)


@on_sqlite
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # the guide leaves its first connection to the collector
@pytest.mark.parametrize(
    ("paid_after_s", "is_worker_down", "outcomes"),
    [(600, True, ["paid"]), (600, False, ["cancelled", "paid"]), (1_900, True, ["refunded"])],
)
def test_timeouts_guide_judges_a_payment_by_its_own_time(
    shop, broker, tmp_path, monkeypatch, *, paid_after_s, is_worker_down, outcomes
):
    def run_books():
        broker.run(books, timeout_s=TIMEOUT_S)

    monkeypatch.chdir(tmp_path)
    page = blocks((PROJECT / "docs/timeouts-and-retries.md").read_text())
    (tmp_path / "books.py").write_text(next(each.text for each in page if "def book(" in each.text))
    books, shop = runpy.run_path("books.py")["books"], Shop(shop.url, clock=broker.clock)
    for topic in ("payments", "timeouts", "outcomes"):
        broker.create_topic(topic)
    ordered_ms = broker.clock.now_ms()
    shop.send(json.dumps({"item": "tea", "at_ms": ordered_ms}))
    shop.drain(broker)
    run_books()
    shop.send(json.dumps({"cents": 300, "at_ms": ordered_ms + paid_after_s * 1000}), topic="payments")
    broker.clock.advance_ms(3_600_000)
    if not is_worker_down:
        run_books()

    shop.drain(broker)
    run_books()

    assert values(broker, "outcomes") == outcomes


@pytest.mark.peer
@on_sqlite
def test_alerts_fire_for_a_rejected_row_and_for_a_missing_relay(shop, broker, tmp_path):
    def scrape():
        samples = [each for metric in collector(relay).collect() for each in metric.samples]
        return {f'{each.name}{{outbox="{each.labels["outbox"]}"}}': each.value for each in samples}

    with skip_without_peer():
        promtool, environment = unpacked("prometheus", "usr/bin/promtool")
    relay = shop.relay(broker)
    relay.run(follow=False)
    healthy = scrape()
    shop.send("x" * 3_000)
    with pytest.raises(RecordFailedError):
        relay.run(follow=False)
    series = [{"series": name, "values": f"{healthy[name]}x10 {each}x10 stale"} for name, each in scrape().items()]
    checks = [
        {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": at,
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names],
        }
        for at, names in {"10m": [], "20m": ["OutboxIsStalled"], "30m": ["OutboxHasNoRelay"]}.items()
    ]
    [rules] = [each.text for each in blocks((PROJECT / "docs/outbox.md").read_text()) if each.language == "yaml"]
    (tmp_path / "rules.yaml").write_text(rules)
    case = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "test.yaml").write_text(json.dumps({"rule_files": ["rules.yaml"], "tests": [case]}))

    subprocess.run([promtool, "test", "rules", "test.yaml"], cwd=tmp_path, env=environment, check=True)
