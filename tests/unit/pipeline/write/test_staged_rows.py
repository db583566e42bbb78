"""Where the tasks of a plain write store their rows, and the limit on those that pass through the driver."""

import random
import shutil

import pyarrow as pa
import pytest

from exactlog.errors import StorageError, WriteTooLargeError
from exactlog.pipeline.locations import parse_location
from exactlog.pipeline.write import staged_rows
from exactlog.pipeline.write.batch_writer import BatchWriter
from exactlog.pipeline.write.sink_transaction import driver_client
from exactlog.pipeline.write.write_options import WriteOptions
from tests.pipeline import conftest
from tests.unit.pipeline.write import test_writers
from tests.unit.pipeline.write.test_writers import SCHEMA, rows, sent, stored_files, stream_writer, values_in_order

s3 = conftest.s3
broker, options, driver_files, task = (
    test_writers.broker,
    test_writers.options,
    test_writers.driver_files,
    test_writers.task,
)
LIMIT = 1024 * 1024


@pytest.fixture(autouse=True)
def small_limit(monkeypatch):
    monkeypatch.setattr(staged_rows, "DRIVER_BYTES_MAX", LIMIT)


def noise(number, size):
    return random.Random(number).randbytes(size)


@pytest.fixture
def run_tasks(task, driver_files):
    """Return a function that yields the results of tasks on a machine without the driver's disk."""

    def run(writer, sizes):
        copy = sent(writer)
        for folder in driver_files.glob(".exactlog-rows-*"):
            shutil.rmtree(folder)
        for number, size in enumerate(sizes):
            task(number=number)
            yield sent(copy.write(iter(rows(noise(number, size)) if size else [])))

    return run


@pytest.mark.parametrize(
    "sizes",
    [[LIMIT * 9 // 10], [LIMIT // 300] * 220, [*[0] * 199, LIMIT * 9 // 10]],
    ids=["one task", "many small tasks", "only the last task"],
)
def test_rows_within_the_limit_pass_through_the_driver_in_order(options, run_tasks, sizes):
    messages = list(run_tasks(stream_writer(options), sizes))

    stream_writer(options).commit(messages, 0)

    assert values_in_order(options) == [noise(number, size) for number, size in enumerate(sizes) if size]


@pytest.mark.parametrize("sizes", [[LIMIT + 1], [LIMIT // 2] * 9, [LIMIT // 300] * 900], ids=["1", "9", "900"])
def test_tasks_stop_soon_after_their_total_exceeds_the_limit(options, run_tasks, sizes):
    messages = []

    with pytest.raises(WriteTooLargeError) as caught:
        messages.extend(run_tasks(stream_writer(options), sizes))

    assert sum(len(message.rows.content) for message in messages) < 1.2 * LIMIT
    assert "write_exactly_once" in caught.value.hint


def test_micro_batches_share_one_transactional_id_and_each_has_the_whole_limit(options, run_tasks):
    def id_count():
        with driver_client(WriteOptions(bootstrap=options["bootstrap"], topic=None)) as thread:
            return len(thread.run(lambda client: client.list_transactions()))

    before = id_count()
    for _ in range(3):
        list(run_tasks(stream_writer(options), [LIMIT * 9 // 10]))
    with pytest.raises(WriteTooLargeError):
        list(run_tasks(stream_writer(options), [LIMIT // 2] * 3))

    assert id_count() == before + 1


def test_commit_applies_the_exact_limit(options, run_tasks):
    messages = list(run_tasks(stream_writer(options), [LIMIT // 2] * 2))

    with pytest.raises(WriteTooLargeError):
        stream_writer(options).commit(messages, 0)

    assert values_in_order(options) == []


@pytest.mark.parametrize("is_bucket", [False, pytest.param(True, marks=pytest.mark.peer)])
def test_staging_location_has_no_limit_and_is_left_empty(
    options, run_tasks, tmp_path, request, monkeypatch, *, is_bucket
):
    address = str(tmp_path / "shared")
    if is_bucket:
        server = request.getfixturevalue("s3")
        server.export(monkeypatch)
        address = f"s3://{server.create_bucket()}/staging"
    options |= {"staginglocation": address}
    list(run_tasks(stream_writer(options), [9]))  # The driver of this attempt is killed.

    messages = list(run_tasks(stream_writer(options), [LIMIT // 2] * 4))
    assert len(parse_location(address).list_files()) == 4
    stream_writer(options).commit(messages, 0)

    assert values_in_order(options) == [noise(number, LIMIT // 2) for number in range(4)]
    assert parse_location(address).list_files() == []


def test_session_that_encrypts_its_files_gets_no_plain_file(options, task, driver_files):
    task(**{"spark.io.encryption.enabled": "true"})

    message = sent(stream_writer(options)).write(iter(rows(b"secret")))

    assert stored_files(driver_files) == []
    stream_writer(options).commit([message], 0)
    assert values_in_order(options) == [b"secret"]


def test_file_that_lacks_a_batch_commits_nothing(options, task, driver_files):
    writer = BatchWriter(SCHEMA, options | {"txnversion": "0"}, False)
    task()
    message = sent(writer).write(iter([*rows(b"a"), *rows(b"b")]))
    (first,) = rows(b"a")
    with pa.ipc.new_stream(*stored_files(driver_files), first.schema) as file:
        file.write_batch(first)

    with pytest.raises(StorageError):
        writer.commit([message])

    assert values_in_order(options) == []
