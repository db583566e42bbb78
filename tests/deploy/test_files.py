"""The deployment files, each checked by the tool that reads it."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import pytest

from demo.ports import reserve_ports
from exactlog.cli.main import main
from exactlog.node.config import load_config
from exactlog.testing import Broker, Cluster, Security
from tests.backup.support import back_up_now, backed_up_broker
from tests.http.support import Http, commit_offset
from tests.peers import PROJECT, require_tools
from tests.peers.conda_forge_programs import conda_forge_program
from tests.peers.debian_programs import unpacked
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import run_tool
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.timeout(900)]

DEPLOY = PROJECT / "deploy"
GUIDE = PROJECT / "docs" / "deploy.md"


def test_compose_file_is_valid_and_the_broker_accepts_its_settings():
    with skip_without_peer():
        compose = conda_forge_program("docker-compose")
    printed = run_tool([compose, "config", "--format", "json"], cwd=DEPLOY, env={**os.environ, "HTTP_TOKEN": "secret"})
    service = json.loads(printed)["services"]["exactlog"]
    of_image = dict(re.findall(r"(EXACTLOG_\w+)=(\S+)", (PROJECT / "Dockerfile").read_text()))

    config = load_config(environment=of_image | service["environment"])

    assert (config.data_dir, config.http_port) == (Path("/data/log"), 8080)
    assert {port["host_ip"] for port in service["ports"]} == {"127.0.0.1"}


def test_systemd_has_no_complaint_about_the_unit(tmp_path):
    with skip_without_peer():
        require_tools("systemd-analyze")
    unit = tmp_path / "exactlog.service"
    installed = Path(sys.executable).parent
    unit.write_text((DEPLOY / unit.name).read_text().replace("/usr/local/lib/exactlog/bin", str(installed)))

    # An unknown key is only printed, and does not change the exit code.
    assert run_tool(["systemd-analyze", "verify", unit]) == ""


def test_alerts_fire_for_their_conditions_only():
    with skip_without_peer():
        promtool, environment = unpacked("prometheus", "usr/bin/promtool")

    assert "SUCCESS" in run_tool([promtool, "test", "rules", Path(__file__).with_name("alerts.yaml")], env=environment)


def test_every_metric_of_an_alert_occurs_in_a_scrape(tmp_path):
    expressions = " ".join(re.findall(r"expr: (.*(?:\n {10}.*)*)", (DEPLOY / "alerts.yaml").read_text()))
    with Broker(tmp_path / "data", config={"backup.url": (tmp_path / "backup").as_uri()}, http=True) as broker:
        broker.create_topic("orders")
        commit_offset(broker, "exactlog-reader-sales", "orders", 0)
        scraped = Http(broker.http_url).get("/metrics").body.decode()
    with Broker(security=Security(token_lifetime_s=60)) as secured:
        scraped += "".join(f"{name} {value}\n" for name, value in secured.metrics().items())
    with Cluster(http=True) as cluster:
        scraped += Http(cluster.http_url(cluster.leader)).get("/metrics").body.decode()

    needed = set(re.findall(r"\b(?:exactlog|kafka)_\w+", expressions))
    assert needed - set(re.findall(r"^\w+", scraped, re.MULTILINE)) == set()


@pytest.mark.parametrize("is_secured", [False, True], ids=["token", "secured"])
def test_prometheus_scrapes_a_broker_with_the_configuration_of_the_guide(tmp_path, *, is_secured):
    with skip_without_peer():
        prometheus, environment = unpacked("prometheus", "usr/bin/prometheus")
    security = Security({"prometheus": "secret"})
    shutil.copy(security.ca_file, tmp_path / "ca.pem")
    shutil.copy(DEPLOY / "alerts.yaml", tmp_path)
    (tmp_path / "exactlog-password").write_text("secret\n")
    text = re.findall(r"```yaml\n(.*?)```", GUIDE.read_text(), re.DOTALL)[is_secured]
    address = f"127.0.0.1:{reserve_ports(1)[0]}"

    def is_up():
        with suppress(ConnectionError):
            reply = Http(f"http://{address}").get("/api/v1/query?query=up")
            if reply.status != HTTPStatus.SERVICE_UNAVAILABLE:
                return [each["value"][1] for each in reply.json["data"]["result"]] == ["1"]
        return False  # Prometheus is still starting

    options = {"security": security} if is_secured else {"config": {"http.token": "a-long-secret"}}
    with Broker(http=True, **options) as broker:
        text = text.replace("127.0.0.1:8080", broker.http_url.partition("//")[2])
        (tmp_path / "config.yaml").write_text("global: {scrape_interval: 2s}\n" + text)
        flags = ["--config.file=config.yaml", "--storage.tsdb.path=tsdb", f"--web.listen-address={address}"]
        with subprocess.Popen([prometheus, *flags], cwd=tmp_path, env=environment) as scraper:
            try:
                wait_until(is_up, timeout_s=60)
            finally:
                scraper.kill()


def test_guide_restores_as_the_service_user_and_the_unit_does_not_restart_before_that(tmp_path):
    unit = dict(re.findall(r"^(\w+)=(.*)", (DEPLOY / "exactlog.service").read_text(), re.MULTILINE))
    program, *_, unit_data_dir = unit["ExecStart"].split()
    data_dir, url = tmp_path / "log", tmp_path / "backup"
    with backed_up_broker(data_dir, url) as broker:
        broker.create_topic("orders")
    shutil.rmtree(data_dir)

    serve = [sys.executable, "-m", "exactlog", "serve", "--port=0", f"--data-dir={data_dir}", f"--set=backup.url={url}"]
    assert subprocess.run(serve, check=False, timeout=120).returncode == 4
    assert "4" in unit["RestartPreventExitStatus"].split()

    paths = {unit_data_dir: str(data_dir), "/backups/exactlog": str(url)}
    commands = re.findall(rf"^sudo -u {unit['User']} {program} (.*)", GUIDE.read_text(), re.MULTILINE)
    assert [main([paths.get(word, word) for word in shlex.split(each)]) for each in commands] == [0]
    with backed_up_broker(data_dir, url) as broker:
        back_up_now(broker.bootstrap_servers)
        assert "orders" in broker.describe()


def passes_health_check(port):
    command = re.search(r"HEALTHCHECK.*\n +CMD (.*)", (PROJECT / "Dockerfile").read_text())[1]
    _, *arguments = json.loads(command.replace("9092", str(port)))
    return subprocess.run([sys.executable, *arguments], check=False, timeout=60).returncode == 0


def test_health_check_fails_while_the_broker_is_suspended():
    serve = [sys.executable, "-m", "exactlog", "serve", "--in-memory", "--port=0", "--print-ready=json"]
    with subprocess.Popen(serve, stdout=subprocess.PIPE) as served:
        try:
            port = json.loads(served.stdout.readline())["port"]
            assert passes_health_check(port)
            served.send_signal(signal.SIGSTOP)
            assert not passes_health_check(port)
            served.send_signal(signal.SIGCONT)
            assert passes_health_check(port)
        finally:
            served.kill()


@pytest.mark.parametrize("protocol", ["SASL_SSL", "SASL_PLAINTEXT", "SSL"])
def test_health_check_passes_on_a_secured_listener_without_a_failed_login(protocol, caplog):
    with Broker(security=Security(protocol=protocol)) as broker:
        caplog.clear()
        assert passes_health_check(broker.port)
        assert not any(value for name, value in broker.metrics().items() if "fail" in name)
        assert caplog.messages == []


def test_workflow_passes_actionlint():
    with skip_without_peer():
        actionlint = conda_forge_program("actionlint")

    done = subprocess.run(
        [actionlint, *PROJECT.glob(".github/workflows/*")], capture_output=True, text=True, check=False
    )

    assert (done.returncode, done.stdout) == (0, "")
