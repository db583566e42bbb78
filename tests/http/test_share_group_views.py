"""The HTTP API, the console and the metrics show share groups."""

import json
from urllib.request import urlopen

from exactlog.testing import Broker
from tests.support.raw_client import RawClient, batch_of
from tests.support.raw_shares import ACCEPT, ShareMember


def test_share_group_lag_leaves_out_finished_records():
    def get(path):
        with urlopen(broker.http_url + path) as response:
            return response.read().decode()

    with Broker(http=True) as broker, RawClient(broker.port) as raw:
        worker = ShareMember(raw, raw.create_topic("jobs"), group="workers")
        worker.heartbeat(0)
        worker.fetch()
        raw.produce(worker.topic, batch_of(b"a", b"b", b"c", b"d"))
        worker.fetch()
        worker.acknowledge((0, 0, ACCEPT), (2, 2, ACCEPT))

        (offset,) = json.loads(get("/api/v1/groups/workers"))["offsets"]
        assert (offset["committed_offset"], offset["unread"], offset["unread_is_exact"]) == (1, 2, True)
        assert 'kafka_consumergroup_lag_sum{consumergroup="workers",topic="jobs"} 2.0' in get("/metrics")
        assert "Share group" in get("/group?id=workers")
