"""`serve_metrics` and `collector`."""

import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from prometheus_client import CollectorRegistry, Counter, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from demo.ports import reserve_ports
from exactlog.eos import Processor, RecordFailedError
from exactlog.eos.processing import processor as processor_module
from exactlog.errors import ConfigError
from exactlog.extras import install_hint
from exactlog.journal import Journals
from exactlog.monitoring import collector, serve_metrics
from exactlog.monitoring.server import CONNECTIONS_MAX
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.metrics_server import metrics_server
from tests.conformance.eos import processors
from tests.conformance.eos.processors import HeldHandler, fail_at_two, processor
from tests.http.support import Http
from tests.support.other_processes import in_a_fork
from tests.support.waiting import wait_until

broker = processors.broker

HANDLED = ("exactlog_processor_records_total", "billing", "handled")
FAILING = ("exactlog_processor_failing", "billing")


@pytest.fixture
def port():
    return reserve_ports(1)[0]


@pytest.fixture
def http(port):
    return Http(f"http://127.0.0.1:{port}")


@pytest.fixture
def idle():
    return Processor("127.0.0.1:1", group="billing", topics=["orders"], handle=print)


@contextmanager
def running(worker):
    with ThreadPoolExecutor() as threads:
        run = threads.submit(worker.run)
        try:
            wait_until(lambda: worker.status().is_running)
            yield
        finally:
            worker.stop()
            run.result()


def samples(text):
    """Return each value by its name and the values of its labels. No series may be repeated."""
    families = text_string_to_metric_families(text.decode())
    pairs = [((each.name, *each.labels.values()), each.value) for family in families for each in family.samples]
    assert len(dict(pairs)) == len(pairs)
    return dict(pairs)


def test_probe_passes_only_while_every_processor_runs(broker, port, http):
    billing, audit = processor(broker), processor(broker, group="audit")
    with serve_metrics(port, billing, audit), running(billing):
        assert http.get("/livez").status == 503
        with running(audit):
            assert (http.get("/livez?verbose").status, http.request("HEAD", "/livez").status) == (200, 200)
        assert [http.get(path).status for path in ("/livez", "/metrics", "/", "/readyz")] == [503, 200, 404, 404]


def test_probe_passes_in_an_outage_which_the_metrics_show(broker, port, http):
    billing = processor(broker, connect_timeout_s=None)
    broker.kill()
    with serve_metrics(port, billing), running(billing):
        wait_until(lambda: samples(http.get("/metrics").body)[FAILING])

        assert http.get("/livez").status == 200


def test_blocked_handler_delays_no_request_and_fails_the_probe_once_it_is_stuck(broker, port, http, monkeypatch):
    held = HeldHandler()
    billing = processor(broker, held)
    with serve_metrics(port, billing), running(billing), held:
        wait_until(lambda: held.calls)
        assert (http.get("/livez").status, samples(http.get("/metrics").body)[HANDLED]) == (200, 0)
        later = processor_module.monotonic() + 301
        monkeypatch.setattr(processor_module, "monotonic", lambda: later)

        assert http.get("/livez").status == 503


def test_no_response_quotes_a_record(broker, port, http):
    def fail(order, _):
        raise ValueError(order.headers())

    billing = processor(broker, fail, retries=0)
    with pytest.raises(RecordFailedError, match="ada"):
        billing.run()

    with serve_metrics(port, billing):
        replies = [http.get(path) for path in ("/livez", "/metrics")]

    assert [(each.status, "ada" in f"{each.headers}{each.body}") for each in replies] == [(503, False), (200, False)]


def test_processors_of_one_group_share_their_series(broker):
    failed, fixed = processor(broker, fail_at_two, retries=0), processor(broker)
    also_failed = processor(broker, fail_at_two, retries=0)
    for each in (failed, also_failed):
        with pytest.raises(RecordFailedError):
            each.run(follow=False)
    fixed.run(follow=False)
    registry = CollectorRegistry()

    registry.register(collector(failed, also_failed, fixed, fixed))

    found = samples(generate_latest(registry))
    assert (found[HANDLED], found[FAILING]) == (5, 1)
    assert found["exactlog_processor_handler_seconds_count", "billing", "raised"] == 2


def test_collector_adds_the_served_metrics_to_an_applications_registry(broker, port, http):
    billing = processor(broker)
    registry = CollectorRegistry(auto_describe=True)  # as the default one
    registry.register(collector(billing))
    Counter("shop_visits", "Visits.", registry=registry).inc()
    billing.run(follow=False)

    with serve_metrics(port, billing):
        served = samples(http.get("/metrics").body)

    assert len(served) == len(billing.metrics.snapshot())
    assert served.items() | {(("shop_visits_total",), 1)} <= samples(generate_latest(registry)).items()
    assert served[HANDLED] == 5


def test_journals_are_served_with_their_projections_and_need_no_probe(port, http):
    with Journals.open_sync("memory:") as journals, serve_metrics(port, journals):
        journals["orders", "order-7"].append(["opened"])
        journals.projection("view", "orders", lambda _event, _txn: None).run(follow=False)

        found = samples(http.get("/metrics").body)

        assert (found["exactlog_journal_appends_total",], found["exactlog_projection_failing", "view"]) == (1, 0)
        assert http.get("/livez").status == 200


async def test_async_journals_are_served_while_their_event_loop_is_blocked(port, http):
    async with Journals.open("memory:") as journals:
        with serve_metrics(port, journals):
            await journals["orders", "order-7"].append(["opened"])

            assert samples(http.get("/metrics").body)["exactlog_journal_appends_total",] == 1


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a second loopback address")
def test_server_listens_only_on_its_host_and_by_default_on_loopback(idle, port):
    def listens_on(host):
        with socket.socket() as client:
            return client.connect_ex((host, port)) == 0

    for address, expected in [(port, [True, False]), (str(port), [True, False]), (f"127.0.0.2:{port}", [False, True])]:
        with serve_metrics(address, idle):
            assert [listens_on("127.0.0.1"), listens_on("127.0.0.2")] == expected
    assert not listens_on("127.0.0.2")


@pytest.mark.parametrize("address", ["localhost", "127.0.0.1:99999", 0, "http://127.0.0.1:1", "a..b:1", None, True])
def test_malformed_address_is_rejected(idle, address):
    with pytest.raises(ConfigError, match="metrics"), serve_metrics(address, idle):
        pass


def test_address_in_use_is_rejected(idle, port):
    with serve_metrics(port, idle), pytest.raises(ConfigError, match=f"127.0.0.1:{port}"), serve_metrics(port, idle):
        pass


def test_argument_that_is_not_a_worker_is_rejected_immediately(idle, port):
    with pytest.raises(ConfigError, match="not list"), serve_metrics(port, [idle]):
        pass


def test_missing_library_names_the_extra(idle, port, monkeypatch):
    monkeypatch.delitem(sys.modules, "exactlog.monitoring.scrape", raising=False)
    for name in ("prometheus_client", "prometheus_client.core"):
        monkeypatch.setitem(sys.modules, name, None)

    with pytest.raises(ModuleNotFoundError) as raised, serve_metrics(port, idle):
        pass
    with pytest.raises(InvalidOptionError), metrics_server(("127.0.0.1", port), list):
        pass

    assert raised.value.__notes__ == [f"hint: {install_hint('monitoring')}"]


def test_silent_or_broken_connection_delays_no_request_and_prints_nothing(idle, port, http, capfd):
    with serve_metrics(port, idle), socket.create_connection(("127.0.0.1", port)):
        with socket.create_connection(("127.0.0.1", port)) as broken:
            broken.sendall(b"GET /met")
            broken.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")  # its close sends a reset

        assert http.get("/metrics").status == 200

    assert capfd.readouterr().err == ""


def test_forked_child_leaves_the_block_and_its_parent_keeps_serving(idle, port, http):
    with ExitStack() as stack:
        stack.enter_context(serve_metrics(port, idle))

        assert in_a_fork(stack.close) == ""

        assert http.get("/metrics").status == 200


def test_server_of_a_job_has_its_metrics_at_every_path(idle, port, http):
    with metrics_server(("127.0.0.1", port), collector(idle).collect):
        assert [samples(http.get(path).body)[HANDLED] for path in ("/", "/metrics", "/livez")] == [0, 0, 0]
        assert (http.get("/favicon.ico").body, http.request("OPTIONS", "/").status) == (b"", 200)


def test_idle_connections_beyond_the_limit_end_the_oldest_and_scrapes_continue(idle, port, http):
    with serve_metrics(port, idle), ExitStack() as stack:
        connections = [
            stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=20))
            for _ in range(CONNECTIONS_MAX + 10)
        ]

        assert [each.recv(1) for each in connections[:10]] == [b""] * 10
        assert http.get("/metrics").status == 200
        connections[-1].sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        assert connections[-1].recv(12, socket.MSG_WAITALL) == b"HTTP/1.0 200"
