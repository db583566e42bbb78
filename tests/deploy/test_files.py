"""The deployment files, each checked by the tool that reads it."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from exactlog.node.config import load_config
from exactlog.testing import Broker, Cluster
from tests.http.support import Http
from tests.peers import PROJECT, require_tools
from tests.peers.conda_forge_programs import conda_forge_program
from tests.peers.debian_programs import unpacked
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import run_tool

pytestmark = [pytest.mark.peer, pytest.mark.timeout(900)]

DEPLOY = PROJECT / "deploy"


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
    expressions = " ".join(re.findall(r"expr: (.*)", (DEPLOY / "alerts.yaml").read_text()))
    with Broker(tmp_path / "data", config={"backup.url": (tmp_path / "backup").as_uri()}, http=True) as broker:
        scraped = Http(broker.http_url).get("/metrics").body.decode()
    with Broker(security=True) as secured:
        scraped += "".join(f"{name} {value}\n" for name, value in secured.metrics().items())
    with Cluster(http=True) as cluster:
        scraped += Http(cluster.http_url(cluster.leader)).get("/metrics").body.decode()

    needed = set(re.findall(r"\b(?:exactlog|kafka)_\w+", expressions))
    assert needed - set(re.findall(r"^\w+", scraped, re.MULTILINE)) == set()


def test_workflow_passes_actionlint():
    with skip_without_peer():
        actionlint = conda_forge_program("actionlint")

    done = subprocess.run(
        [actionlint, *PROJECT.glob(".github/workflows/*")], capture_output=True, text=True, check=False
    )

    assert (done.returncode, done.stdout) == (0, "")
