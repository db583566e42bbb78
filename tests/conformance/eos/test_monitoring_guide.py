"""Runs the code of docs/monitor-a-service.md, with Prometheus's own tools and under OpenTelemetry's agent."""

import json
import os
import re
import socket
import subprocess
import sys
import threading
import venv
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest
from fastapi.testclient import TestClient

from demo.ports import reserve_ports
from exactlog.eos import RecordFailedError
from exactlog.journal import Journals
from exactlog.monitoring import serve_metrics
from exactlog.testing import Broker
from tests.architecture.snippets import blocks
from tests.architecture.tree import PROJECT
from tests.conformance.eos import processors, test_service_guide
from tests.conformance.eos.client_adapters import Judge
from tests.conformance.eos.processors import ORDERS, fail_at_two, final_invoices, group_offsets, processor
from tests.conformance.eos.test_processor_tracing import PARENT, TRACE_ID, ids_in, parents
from tests.http.support import Http
from tests.peers.debian_programs import unpacked
from tests.peers.gate import skip_without_peer
from tests.peers.python_packages import locked_packages
from tests.support.waiting import TIMEOUT_S, wait_until

broker = processors.broker

GUIDE = PROJECT / "docs/monitor-a-service.md"
OVERDUE = 'exactlog_processor_overdue_seconds{group="billing"}'
HANDLED = 'exactlog_processor_records_total{group="billing",outcome="handled"}'


def quoted(part, broker=None):
    [text] = [each.text for each in blocks(GUIDE.read_text()) if part in each.text]
    return text if broker is None else text.replace("127.0.0.1:9092", broker.bootstrap_servers)


def module(part, broker=None):
    names = {}
    exec(quoted(part, broker), names)
    return SimpleNamespace(**names)


def local(port):
    return Http(f"http://127.0.0.1:{port}")


def scrape(http):
    return dict(
        re.findall(r"^((?:kafka|exactlog_processor)_\S+) (\S+)$", http.get("/metrics").body.decode(), re.MULTILINE)
    )


def wait_for_response(port, path):
    def responds():
        with suppress(ConnectionError):
            return local(port).get(path).status == 200
        return False

    wait_until(responds)


@contextmanager
def started(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.slow
@pytest.mark.parametrize("program", ["guide", "example"])
def test_service_serves_its_probe_and_its_metrics_until_sigterm(tmp_path, program):
    (port,) = reserve_ports(1)
    with Broker() as broker:
        if program == "guide":
            broker.produce("orders", "7")
            arguments = ["-c", quoted("serve_metrics(9400", broker).replace("9400", str(port))]
        else:
            broker.produce("orders", {"quantity": 1, "unit_cents": 7})
            arguments = [PROJECT / "examples/billing/billing.py", broker.bootstrap_servers]
        with started(
            [sys.executable, *arguments], cwd=tmp_path, env=os.environ | {"METRICS_ADDRESS": str(port)}
        ) as run:
            wait_for_response(port, "/livez")
            wait_until(lambda: scrape(local(port))[HANDLED] == "1.0")
            run.terminate()

            assert run.wait(TIMEOUT_S) == 0


def test_health_response_has_the_error_and_its_hint(broker):
    service = module("/health", broker)
    service.app.state.processor = failing = processor(broker, fail_at_two, retries=0)
    with pytest.raises(RecordFailedError):
        failing.run()

    response = TestClient(service.app).get("/health")

    assert (response.status_code, response.json()) == (503, json.loads(quoted("no price")))


@pytest.mark.slow
def test_service_is_healthy_before_its_broker_starts_and_until_its_run_ends(broker, caplog):
    app = module("/health", broker).app
    broker.kill()
    with TestClient(app) as client:
        wait_until(lambda: "waits for the broker" in caplog.text)  # only a processor without a timeout logs this
        assert client.get("/health").status_code == 200
        broker.restart()
        assert final_invoices(broker) == ORDERS
        assert client.get("/health").status_code == 200
        app.state.processor.stop()
        wait_until(lambda: client.get("/health").status_code == 503)


def test_metrics_of_the_table_are_those_of_a_processor(broker):
    documented = re.findall(r"^\| `(\w+)` \| (Counter|Gauge|Histogram) \|", GUIDE.read_text(), re.MULTILINE)

    families = {family for family, _, _ in processor(broker).metrics.registry.instruments()}

    assert {(f"exactlog_processor_{name}", kind.lower()) for name, kind in documented} == {
        (each.name, each.kind) for each in families
    }


def test_logger_receives_the_lines_of_librdkafka(broker, caplog):
    billing = module("librdkafka", broker).processor
    broker.kill()
    with running(billing):
        wait_until(lambda: any((each.name, each.levelname) == ("librdkafka", "ERROR") for each in caplog.records))


def test_headers_of_an_append_reach_a_projection():
    seen = []
    with Journals.open_sync("memory:") as journals:
        journals["orders", "order-7"].append(["opened"], headers={"traceparent": PARENT})

        journals.projection("view", "orders", lambda event, _: seen.append(event.record.headers)).run(follow=False)

    assert seen == [{"traceparent": PARENT}]


# --- alerts -----------------------------------------------------------------------------------------------------------


@contextmanager
def running(worker):
    with ThreadPoolExecutor() as threads:
        run = threads.submit(worker.run)
        try:
            yield
        finally:
            worker.stop()
            run.result()


def scrape_both(broker, worker):
    (port,) = reserve_ports(1)
    broker.clock.advance_ms(60_000)  # the broker reuses a recent view of its groups
    with serve_metrics(port, worker):
        return scrape(Http(broker.http_url)) | scrape(local(port))


def check_alerts(folder, first, second, *, expected):
    """Check with promtool that no alert fires in 20 minutes of one scrape, and only some in 20 minutes of the next."""
    values = {name: f"{first.get(name, '_')}x21 {second.get(name, '_')}x20" for name in first | second}
    check_firing(folder, values, {"20m": [], "40m": expected})


def check_firing(folder, values, expected):
    """Check which alerts fire at each time, if the series have these values at one a minute."""
    with skip_without_peer():
        promtool, environment = unpacked("prometheus", "usr/bin/promtool")
    series = [{"series": name, "values": each} for name, each in values.items()]
    checks = [
        {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": at,
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names],
        }
        for at, names in expected.items()
    ]
    case = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (folder / "billing.yaml").write_text(quoted("alert:"))
    (folder / "prometheus.yaml").write_text(quoted("scrape_configs"))
    (folder / "test.yaml").write_text(json.dumps({"rule_files": ["billing.yaml"], "tests": [case]}))
    for command in (["check", "config", "prometheus.yaml"], ["test", "rules", "test.yaml"]):
        subprocess.run([promtool, *command], cwd=folder, env=environment, check=True)


@pytest.mark.peer
def test_alerts_fire_for_a_stopped_service_with_a_dead_letter(tmp_path):
    scrapes = []
    with Broker(http=True) as broker:
        billing = processor(broker, fail_at_two, retries=0, dead_letter_topic="orders.failed")
        for handled, unhandled in [([b"1"], []), ([b"2"], [b"3"] * 1_001)]:
            Judge(broker.bootstrap_servers).fill("orders", handled)
            billing.run(follow=False)
            Judge(broker.bootstrap_servers).fill("orders", unhandled)
            scrapes.append(scrape_both(broker, billing))

    check_alerts(tmp_path, *scrapes, expected=["BillingLags", "BillingIsStalled", "BillingHasNewDeadLetters"])


@pytest.mark.peer
def test_dead_letter_alert_sees_a_letter_during_a_gap_and_ignores_a_gap_without_one(tmp_path):
    values = {
        'kafka_consumergroup_lag_sum{consumergroup="billing"}': "0x300",
        'kafka_topic_partition_current_offset{topic="orders.failed",partition="0"}': "2x69 stale _x9 2x99 stale 4x100",
    }

    check_firing(tmp_path, values, {"65m": [], "137m": [], "185m": ["BillingHasNewDeadLetters"], "250m": []})


@pytest.mark.peer
def test_alerts_fire_for_a_new_worker_without_its_database_but_not_for_one_without_input(tmp_path):
    with Broker(http=True) as broker:
        broker.create_topic("orders")
        idle = processor(broker, database=f"sqlite:///{tmp_path}/shop.db")
        with running(idle):
            wait_until(lambda: group_offsets(broker))
        healthy = scrape_both(broker, idle)
    with Broker(http=True) as broker, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        broker.produce("orders", "1")
        waiting = processor(broker, database=f"postgresql://shop@127.0.0.1:{closed.getsockname()[1]}/shop")
        with running(waiting):
            wait_until(lambda: "PostgreSQL" in (reason := waiting.status().waiting_for or "") or "postgresql" in reason)
            cut_off = scrape_both(broker, waiting)

    check_alerts(tmp_path, healthy, cut_off, expected=["BillingIsFailing", "BillingHasNoOffsets"])


@pytest.mark.peer
def test_alerts_ignore_records_that_wait_for_a_day_and_fire_for_late_ones(tmp_path):
    with Broker(http=True) as broker:
        Judge(broker.bootstrap_servers).fill("timeouts", [b"1"] * 1_001)
        broker.produce("orders", "2")
        delays = {"topics": ["orders", "timeouts"], "delays_s": {"timeouts": 86_400}, "retry_delays_s": [86_400]}
        billing = processor(broker, fail_at_two, **delays)
        billing.run(follow=False)
        healthy = scrape_both(broker, billing)
    lags = {name: value for name, value in healthy.items() if name.startswith("kafka_consumergroup_lag_sum")}
    assert OVERDUE in healthy
    assert sorted(map(float, lags.values())) == [0, 1, 1_001]

    check_alerts(tmp_path, healthy, healthy | {OVERDUE: "301"}, expected=["BillingIsOverdue"])
    for_days = {name: f"{value}x1600" for name, value in healthy.items() if name.startswith("kafka_consumergroup")}
    stopped = {name: value for name, value in for_days.items() if "retry" not in name}
    check_firing(tmp_path, stopped, {"24h10m": [], "25h10m": ["BillingDelayIsStalled"]})


# --- traces -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def agent(tmp_path):
    """Provide `start`, which runs a Python module under the agent, and `exported`, the requests to its collector."""

    class Collector(BaseHTTPRequestHandler):
        def do_POST(self):
            exported.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    def start(*arguments):
        command = [python, packages / "bin/opentelemetry-instrument", python, "-m", *arguments]
        stack.enter_context(started(command, cwd=tmp_path, env=os.environ | variables))

    exported = []
    packages = locked_packages("tracing-agent")
    venv.create(tmp_path / "empty", symlinks=True)  # two versions of the namespace `opentelemetry` would be mixed
    python = tmp_path / "empty/bin/python"
    with ThreadingHTTPServer(("127.0.0.1", 0), Collector) as server, ExitStack() as stack:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        exports = "".join(re.findall(r"^export (.*\n)", quoted("OTEL_"), re.MULTILINE))
        variables = dict(each.split("=") for each in exports.replace("4318", str(server.server_port)).split())
        variables |= {
            "PYTHONPATH": f"{packages}:{PROJECT}/src",
            "OTEL_BSP_SCHEDULE_DELAY": "100",
            "no_proxy": "127.0.0.1",
        }
        yield SimpleNamespace(start=start, exported=exported)


def start_shop(agent, folder, source):
    (port,) = reserve_ports(1)
    (folder / "shop.py").write_text(source)
    agent.start("uvicorn", "shop:app", "--port", str(port))
    wait_for_response(port, "/openapi.json")
    return local(port)


@pytest.mark.peer
def test_invoice_stays_in_the_trace_of_its_request_beside_the_clients_instrumentation(broker, agent, tmp_path):
    def has_span(name):
        return any(TRACE_ID.to_bytes(16) in each and name in each for each in agent.exported)

    billing = quoted("serve_metrics(9400", broker).replace("9400", str(reserve_ports(1)[0]))
    (tmp_path / "billing.py").write_text(billing.replace("handle=bill,", "handle=bill, tracing=True,"))
    agent.start("billing")
    shop = start_shop(agent, tmp_path, quoted("propagate.inject", broker))

    assert shop.post("/orders?count=7", headers={"traceparent": PARENT}).status == 200

    assert final_invoices(broker)[-1] == b"700"
    assert [ids_in(header)[0] == TRACE_ID for [header] in parents(broker)] == [False] * len(ORDERS) + [True]
    wait_until(lambda: has_span(b"POST /orders") and has_span(b"process orders"))


@pytest.mark.peer
def test_clients_instrumentation_adds_the_trace_in_a_transaction_block(broker, agent, tmp_path):
    broker.create_topic("movements")
    shop = start_shop(agent, tmp_path, test_service_guide.quoted("/transfers", broker))

    assert shop.post("/transfers?payer=a&payee=b&cents=7", headers={"traceparent": PARENT}).status == 200

    broker.records("movements", 2)
    assert [ids_in(header)[0] for [header] in parents(broker, "movements")] == [TRACE_ID] * 2
