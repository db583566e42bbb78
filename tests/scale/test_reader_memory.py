"""A served broker survives crowds of readers under a memory limit. In the full tier, it runs compiled."""

import json
import resource
import sys

import pytest

from demo.served_broker import ServedBroker
from exactlog.cli.main import main
from tests.http.support import Http
from tests.peers.probe import peak_mb
from tests.support import reader_crowds as crowds
from tests.support.raw_client import RawClient, Topic
from tests.support.raw_shares import ShareMember

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc"),
]

LIMIT_BYTES = 512_000_000
TOPIC_PATH = f"/api/v1/topics/{crowds.TOPIC}"


@pytest.fixture
def broker(tmp_path):
    with ServedBroker(tmp_path / "data", log=tmp_path / "log", options=("--http-port", "0")) as served:
        resource.prlimit(served.ready["pid"], resource.RLIMIT_DATA, (LIMIT_BYTES, LIMIT_BYTES))
        served.topic = Topic(crowds.TOPIC, crowds.fill_topic(served.port))
        yield served
    assert "Traceback" not in (tmp_path / "log").read_text()


def test_replaying_consumers_stay_within_the_budget_with_a_warm_and_a_cold_cache(broker, tmp_path):
    for _ in ("warm", "cold"):
        crowds.read_together(broker.port, [crowds.fetch_from_start()] * 150)
        crowds.evict_from_page_cache(tmp_path / "data")

    assert peak_mb(broker.ready["pid"]) < 200


def test_share_consumers_stay_within_the_budget(broker, tmp_path):
    requests = []
    with RawClient(broker.port) as raw:
        for group in map(str, range(150)):
            assert main(["group", "config", group, "-c", "share.auto.offset.reset=earliest", "-b", broker.address]) == 0
            member = ShareMember(raw, broker.topic, group=group, partitions=range(crowds.PARTITIONS))
            member.heartbeat(0)
            requests.append(member.fetch_request(max_records=10_000, max_bytes=50 * 2**20))
    crowds.evict_from_page_cache(tmp_path / "data")

    crowds.read_together(broker.port, requests, version=2)

    assert peak_mb(broker.ready["pid"]) < 200


@pytest.mark.parametrize("together", [True, False])
@pytest.mark.parametrize(
    "path",
    [
        crowds.LARGE_READ,
        f"{crowds.LARGE_READ}&version=NEWEST",
        f"{TOPIC_PATH}/records?limit=10000",
        f"{TOPIC_PATH}/partitions/0/stream?from=start",
    ],
    ids=["partition", "as-of", "topic", "stream"],
)
def test_stalled_http_reads_stay_within_the_budget(broker, path, together):
    path = path.replace("NEWEST", str(Http(broker.ready["http_url"]).read(crowds.TOPIC, "limit=1").json["version"]))
    with crowds.stalled_reads(broker.ready["http_url"], path, 200, together=together) as responses:
        if "stream" in path:
            assert b"data: " in responses[-1].read(1_000)
        else:
            assert json.load(responses[-1])["records"]

        assert peak_mb(broker.ready["pid"]) < 300
