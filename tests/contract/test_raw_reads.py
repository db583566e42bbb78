"""Each plain reader warns once of each topic of the event journal or the WAL, and of no other."""

import re

import pytest

from exactlog.cli.main import main
from exactlog.eos import Processor
from exactlog.journal import Journals
from exactlog.pipeline import InvalidOptionError, export_delta, read_arrow
from exactlog.testing import Broker
from exactlog.wal import Wal
from tests.support.spark_in_process import SparkInProcess

TOPICS = ["accounts", "sales_data_1", "wal_data_1"]


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        running.create_topic("accounts", 2, {"retention.ms": -1})
        with Journals.open_sync(running.bootstrap_servers) as journals, Wal.open_sync(running.bootstrap_servers) as wal:
            region = wal.open_region(1, create=True)
            for number in range(6):
                journals["accounts", number].append([{"cents": 1}])
                region.write(1, [b"entry"])
                running.produce("sales_data_1", "sale", key="key")
        yield running


def process(broker, directory, **options):
    seen = []
    processor = Processor(
        broker.bootstrap_servers,
        group=directory.name,
        topics=TOPICS,
        handle=lambda each, _: seen.append(each),
        **options,
    )
    processor.run(follow=False)
    return len(seen)


def process_concurrently(broker, directory):
    return process(broker, directory, concurrency=2)


def read_broker(broker, _):
    return len(read_arrow(bootstrap=broker.bootstrap_servers, topics=TOPICS).read_all())


def count_offsets_in_directory(broker, _):
    return len(read_arrow(path=broker.data_dir, topics=TOPICS, columns=["offset"]).read_all())


def export(broker, target):
    return export_delta(SparkInProcess(), path=broker.data_dir, topics=TOPICS, target=target, bytes_per_commit=1).rows


@pytest.mark.parametrize("read", [process, process_concurrently, read_broker, count_offsets_in_directory, export])
def test_reader_gets_every_record_and_warns_once_for_each_topic(broker, tmp_path, caplog, read):
    assert read(broker, tmp_path) == sum(len(broker.records(topic)) for topic in TOPICS)
    assert sorted(re.findall(r"topic (\w+) holds", caplog.text)) == ["accounts", "wal_data_1"]
    assert caplog.text.count("journal.action") == 1


def test_export_rejects_unwrap_journal_before_it_creates_a_table(broker, tmp_path):
    with pytest.raises(InvalidOptionError) as caught:
        export_delta(SparkInProcess(), path=broker.data_dir, target=tmp_path / "table", unwrap="journal")

    assert "export-journals" in caught.value.hint
    assert not (tmp_path / "table").exists()


def test_consume_is_silent_and_produce_says_that_actions_change_their_meaning(broker, tmp_path, capsys):
    command = ["-b", broker.bootstrap_servers]
    assert main([*command, "consume", "accounts", "--from", "start", "-n", "6", "-o", "jsonl"]) == 0
    printed = capsys.readouterr()
    (tmp_path / "dump").write_text(printed.out)

    assert main([*command, "produce", "copy", "--json", "--ignore-partitions", "--file", str(tmp_path / "dump")]) == 0

    assert "journal" not in printed.err
    assert capsys.readouterr().err.count("exactlog journal copy") == 1
