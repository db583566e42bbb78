"""The stored records of batches and of loaded files keep their meaning. Release 0.3.0 wrote `sink_records_1.json`."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from exactlog.core.model.ids import TopicPartition
from exactlog.inputs.reader import InputOptions
from exactlog.pipeline import Connection
from exactlog.pipeline.load.job import load_in_tasks
from exactlog.pipeline.load.plan import LoadOptions, plan_load
from exactlog.pipeline.load.sources import SourceFile
from exactlog.pipeline.locations import Location
from exactlog.pipeline.write.batch_record import InputChangedError
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.pipeline.write.sink_transaction import CONTACT_SETTINGS
from exactlog.testing import Broker
from tests.compatibility.write_sink_records import LANDING, write_batch
from tests.support.local_tasks import LocalTasks

pytestmark = pytest.mark.parametrize("number", [1, 2, 3])


@pytest.fixture
def broker(number):
    stored = json.loads(Path(__file__).with_name(f"sink_records_{number}.json").read_text())

    async def restore(client):
        shared = await client.transactional_producer("restore", timeout_ms=60_000).begin_shared()
        producer = client.resume_transaction(shared, timeout_ms=60_000)
        for group_id, (offset, metadata) in stored.items():
            await producer.send_offsets(group_id, {TopicPartition("fees", 0): offset}, metadata=metadata)
        await producer.commit()

    with Broker(config={"in.memory": True}) as running:
        running.create_topic("fees")
        with ClientThread(Connection(running.bootstrap_servers), CONTACT_SETTINGS) as thread:
            thread.run(restore)
        yield running


@pytest.fixture
def load(broker, tmp_path):
    """Load a text as if it were a day's file in the directory of the records, and return the number of records."""

    def run(day, text, /, *, name="fees.jsonl", **more):
        (tmp_path / "fees.jsonl").write_text(text)
        options = LoadOptions(connection=Connection(broker.bootstrap_servers), topic="fees", **more)
        (file,) = plan_load([str(tmp_path)], options)
        address = str(LANDING / day / "fees.jsonl")
        identity = replace(SourceFile(Location(address), name).identity(()), address=address)
        return load_in_tasks(LocalTasks(), [replace(file, identity=identity)], say=print)[0].records

    return run


@pytest.mark.parametrize("name", ["fees.jsonl", "mon/fees.jsonl"])
def test_loaded_file_stays_loaded_by_path_and_may_not_grow(load, name):
    with pytest.raises(InputChangedError):
        load("mon", "1\n2\n", name=name, by_path=True)
    assert load("mon", "1\n", name=name, by_path=True) == 0


@pytest.mark.parametrize("is_new", [False, True])
def test_loaded_file_stays_loaded_with_new_options(load, is_new):
    text = InputOptions(encoding="latin-1")

    assert load("mon", "1\n", key_field="id", text=text, timestamp_field="at", is_new=is_new) == 0


def test_file_of_another_day_is_loaded_if_it_differs_or_by_path(load):
    with pytest.raises(InputChangedError):
        load("tue", "1\n")
    assert [load("tue", "1\n", by_path=True), load("wed", "2\n")] == [1, 1]


def test_file_that_was_moved_into_a_subdirectory_is_recognized(load, number):
    name = "fees.jsonl" if number == 1 else "done/fees.jsonl"  # The first records have no addresses.

    with pytest.raises(InputChangedError):
        load("mon/done", "1\n", name=name)
    assert [load("mon/done", "1\n", name=name, is_moved=is_moved) for is_moved in (True, False)] == [0, 0]


def test_gap_is_written_only_if_the_record_knows_it(broker, number):
    if number == 1:  # The first records have only the highest number.
        for version in (5, 6):
            with pytest.raises(InputChangedError, match="reaches back only to batch 7"):
                write_batch(broker, version)
    else:
        assert [version for version in (5, 6, 6) if write_batch(broker, version)] == [6]

    assert [version for version in (7, 9, 8, 8) if write_batch(broker, version)] == [9, 8]
