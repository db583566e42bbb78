"""The groups that record sinks and loads have no lag, and the console and the command line say what they are."""

import json
from io import BytesIO

import pytest
import requests

from exactlog.cli.main import main
from exactlog.core.group.limits import SINK_RECORD_NOTE
from exactlog.pipeline.load.file_records import namesake_group
from exactlog.pipeline.load.fingerprints import Fingerprints
from exactlog.testing import Broker

GROUP = namesake_group("sales", "a.jsonl", Fingerprints(BytesIO(b"1\n2\n3\n"), ""))


@pytest.fixture(scope="module")
def loaded(tmp_path_factory):
    file = tmp_path_factory.mktemp("in") / "a.jsonl"
    file.write_text("1\n2\n3\n")
    with Broker(registry=True, config={"num.partitions": 2}) as broker:
        assert main(["-b", broker.bootstrap_servers, "pipeline", "load", str(file), "sales"]) == 0
        yield broker


def get(broker, path):
    response = requests.get(f"{broker.registry_url}{path}", timeout=60)
    response.raise_for_status()
    return response.text


def test_metrics_list_no_consumer_group(loaded):
    assert "exactlog-sink" not in get(loaded, "/metrics")


@pytest.mark.parametrize("page", ["group", "group/delete"])
def test_console_explains_the_group_and_shows_no_lag(loaded, page):
    text = get(loaded, f"/{page}?id={GROUP}")

    assert SINK_RECORD_NOTE in text
    assert "no commit" not in text
    assert "Lag" not in text


def test_command_line_explains_the_group_and_shows_no_lag(loaded, capsys):
    group = ["-b", loaded.bootstrap_servers, "group"]
    capsys.readouterr()

    assert main([*group, "describe", GROUP, "--json"]) == 0
    (offset,) = json.loads(capsys.readouterr().out)["offsets"]
    assert (offset["offset_lag"], offset["unread"]) == (None, None)
    assert main([*group, "delete", GROUP]) != 0
    assert SINK_RECORD_NOTE in capsys.readouterr().err
