"""A broker keeps few version files, counts them, and publishes them within its budget."""

from exactlog.core.protocol.messages.produce import ProduceConditions
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from tests.support.raw_client import RawClient, batch_of
from tests.support.waiting import wait_until

EVERY_WRITE = {"flush.mode": "none", "delta.checkpoint.min.interval.ms": 0}


def write_versions(raw, topic, count):
    for number in range(count):
        assert raw.produce(topic, batch_of(b"%d" % number), conditions=ProduceConditions()).delta_version == number + 1


def test_old_versions_are_merged_into_few_packs_and_stay_readable(tmp_path):
    delta_log = tmp_path / "topic=t-part=0" / "_delta_log"
    with Broker(tmp_path, config=EVERY_WRITE) as broker, RawClient(broker.port) as raw:
        write_versions(raw, raw.create_topic("t"), 135)

        def names():
            return sorted(
                ".".join(part.lstrip("0") or "0" for part in each.name.split(".")[:-1]) for each in delta_log.iterdir()
            )

        packs = ["0.99.compacted", "100.109.compacted", "110.119.compacted"]
        checkpoints = ["10.checkpoint", "120.checkpoint", "130.checkpoint"]
        wait_until(lambda: names() == sorted([*packs, *checkpoints, *map(str, range(120, 136))]))
        wait_until(lambda: broker.metrics()["exactlog_delta_log_files"] == 22)
        assert broker.metrics()["exactlog_delta_log_bytes"] == sum(each.stat().st_size for each in delta_log.iterdir())

    table = open_table(delta_log.parent)
    assert [len(list(table.read(as_of_version=version))) for version in (0, 57, 111, 135)] == [0, 57, 111, 135]


def test_explicit_versions_keep_is_honoured(tmp_path):
    with Broker(tmp_path, config={**EVERY_WRITE, "delta.versions.keep": 30}) as broker, RawClient(broker.port) as raw:
        write_versions(raw, raw.create_topic("t"), 40)
        wait_until(lambda: not (tmp_path / "topic=t-part=0" / "_delta_log" / f"{9:020d}.json").exists())

    assert len(list(tmp_path.glob("topic=t-part=0/_delta_log/" + "?" * 20 + ".json"))) == 31


def test_waiting_response_and_shutdown_publish_beyond_the_budget(tmp_path):
    config = {"flush.mode": "none", "delta.versions.per.second": 1}
    with Broker(tmp_path, config=config) as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic("t", partitions=70)
        for index in range(70):
            raw.produce(topic, batch_of(b"v"), partition=index)

        assert raw.produce(topic, batch_of(b"v"), partition=69, conditions=ProduceConditions()).delta_version >= 1

    ends = [open_table(tmp_path / f"topic=t-part={index}").snapshot().next_offset for index in range(70)]
    assert ends == [1] * 69 + [2]
