"""A mirror has the same rows whether its backlog takes one commit or many, also if keys change their partitions."""

import json
import time

import pytest
from confluent_kafka import Producer

from exactlog.core.log.commit_spans import UNKNOWN_SPAN
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.testing import Broker
from tests.support.change_events import TOPIC, SourceTable
from tests.support.export_targets import Delta
from tests.support.partitions import FIRST_MS

UNSENT = "__debezium_unavailable_value"
MOVES = {1: (1, 1, 0), 2: (0, 1, 0), 3: (0, 2, 1), 4: (2, 1, 0)}
"""For each row, the partitions of its insert, of the update of its body, and of an update that leaves the body out."""


@pytest.mark.parametrize(
    ("order", "commit_bytes"),
    [("broker", 2**30), ("broker", 900), ("path", 900), ("timestamps", 2**30), ("timestamps", 900), ("kafka", 900)],
)
def test_unsent_cell_comes_from_the_previous_event_in_any_partition(tmp_path, monkeypatch, order, commit_bytes):
    """The clock that does not decide the order runs backwards."""
    steps = list(enumerate([("c", "draft"), ("u", "final"), ("u", UNSENT)]))
    with Broker() as broker:
        time_type = "LogAppendTime" if order == "kafka" else "CreateTime"
        broker.create_topic(TOPIC, 3, {"retention.ms": -1, "message.timestamp.type": time_type})
        events = [
            (partitions[step], step, number, *change) for step, change in steps for number, partitions in MOVES.items()
        ]
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "linger.ms": 0, "log_level": 0})
        for partition, step, number, op, body in sorted(events) if order == "timestamps" else events:
            event = {"op": op, "after": {"id": number, "views": step, "body": body}, "source": {"ts_ms": 1}}
            time_ms = FIRST_MS + (step if order == "timestamps" else -step)
            producer.produce(TOPIC, json.dumps(event), json.dumps({"id": number}), partition, timestamp=time_ms)
            assert producer.flush(60) == 0
            time.sleep(0.002)  # The broker's order has a resolution of a millisecond.
        if order == "kafka":
            monkeypatch.setattr(BrokerSource, "commit_spans", lambda _, __, offsets: [UNKNOWN_SPAN] * len(offsets))
        table = Delta(tmp_path / "mirror")
        source = SourceTable(broker, table)
        where = {"bootstrap": None, "path": broker.data_dir} if order == "path" else {}

        report = source.mirror(**where, bytes_per_commit=commit_bytes, order_by_timestamp=order == "timestamps")

    assert source.mirrored("views", "body", "_corrupt_record") == dict.fromkeys(MOVES, (2, "final", None))
    assert not report.may_differ
    assert (table.table().version() > 1) == (commit_bytes < 2**30)
