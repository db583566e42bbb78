"""Writes a sample of every stored format into an archive: `python write_fixture.py format_1.tar.gz`.

`format_1.tar.gz` was written by commit 8c57efa, and `format_2.tar.gz` by commit af7164c. Neither must ever be
regenerated. A new format version gets a new archive.
"""

import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from exactlog.journal import NO_STREAM, Journals
from exactlog.log import open_partition
from exactlog.wal import Wal


def write_killed_broker(directory):
    """Leave plain, committed, aborted and open records, a group offset, and a commit journal that needs replay."""
    command = [sys.executable, "-m", "exactlog.cli.main", "serve", "--port=0", "--print-ready=json"]
    settings = ["--set=delta.checkpoint.interval=2", "--set=delta.checkpoint.min.interval.ms=0"]
    with subprocess.Popen([*command, f"--data-dir={directory}", *settings], stdout=subprocess.PIPE) as broker:
        try:
            servers = {"bootstrap.servers": json.loads(broker.stdout.readline())["bootstrap_servers"]}
            admin = AdminClient(servers)
            topic = NewTopic("orders", 1, config={"segment.bytes": "200", "retention.ms": "-1"})
            admin.create_topics([topic])["orders"].result()
            plain = Producer({**servers, "enable.idempotence": True})
            for number in range(3):
                plain.produce("orders", f"plain-{number}")
                plain.flush()
            group = Consumer({**servers, "group.id": "billing"})
            producer = Producer({**servers, "transactional.id": "writer"})
            producer.init_transactions()
            for value, end in (("committed", producer.commit_transaction), ("aborted", producer.abort_transaction)):
                producer.begin_transaction()
                producer.produce("orders", value)
                producer.flush()
                offset = TopicPartition("orders", 0, 2 if value == "committed" else 3)
                producer.send_offsets_to_transaction([offset], group.consumer_group_metadata())
                end()
            group.close()
            producer.begin_transaction()
            producer.produce("orders", "open")
            producer.flush()
        finally:
            broker.kill()


def write_table(directory):
    with open_partition(directory / "topic=accounts-part=0") as table:
        table.append(["alice 100"], expected_version=0, txn_id="opening")
        table.append(["alice 90"])


def write_wal(directory):
    with Wal.open_sync(f"embedded:{directory}", namespace="metrics") as wal:
        region = wal.open_region(7, create=True)
        region.write(3, [b"flushed", b"a"])
        region.mark_deleted(3, 1)
        region.clean()
        region.write_batch({3: [b"b"], 4: [b"x"]})


def write_event_journal(directory):
    """Leave replicated events, a snapshot, a deletion and a purge in the store, and one event in the log only."""
    log, store = f"embedded:{directory / 'log'}", f"sqlite:///{directory / 'store.db'}"
    directory.mkdir()
    with Journals.open_sync(log, store=store, replicate=("orders",)) as journals:
        journals["orders", "purged"].append([{"n": 1}])
        journals["orders", "purged"].purge()
        journals["orders", "trimmed"].append([{"n": 1}, {"n": 2}])
        journals["orders", "trimmed"].snapshot({"sum": 3})
        journals["orders", "trimmed"].delete(1)
        journals["orders", "order-7"].append([{"placed": 3}], NO_STREAM)
        while not list(journals["orders", "order-7"].read_replicated()):
            pass
    with Journals.open_sync(log, store=store) as journals:
        journals["orders", "order-7"].append([{"paid": True}], 1)


if __name__ == "__main__":
    writers = {"broker": write_killed_broker, "table": write_table, "wal": write_wal, "events": write_event_journal}
    with tempfile.TemporaryDirectory() as folder, tarfile.open(sys.argv[1], "w:gz") as archive:
        for name, write in writers.items():
            write(Path(folder, name))
            archive.add(Path(folder, name), name)
