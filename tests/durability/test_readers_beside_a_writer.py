"""One process owns a data directory. A second process can read published versions, but cannot write."""

import json
import os
import subprocess

import pytest

from demo.served_broker import EXACTLOG, ServedBroker
from exactlog.core.model.errors import DirectoryLockedError
from exactlog.log import open_partition
from tests.support.idempotent_load import IdempotentLoad

pytestmark = [pytest.mark.slow, pytest.mark.both_engines]

TOPIC = "orders"
LOOKS = 40
RECORDS = 1_000


def serve(data_dir):
    command = [str(EXACTLOG), "serve", "--data-dir", str(data_dir), "--port", "0"]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


@pytest.mark.parametrize("flush_mode", ["commit", "none"])
def test_concurrent_reader_sees_whole_versions_that_only_grow(tmp_path, flush_mode):
    data = tmp_path / "data"
    options = ["--flush-mode", flush_mode, "--set", "num.partitions=1", "--set", "segment.bytes=50000"]
    with ServedBroker(data, log=tmp_path / "broker.log", options=options) as broker:
        load = IdempotentLoad(broker.address, TOPIC, partitions=1, producers=2)
        load.go_on(until=200)
        directory = data / f"topic={TOPIC}-part=0"
        before, seen, looks = -1, [], 0
        with open_partition(directory, read_only=True) as reader:
            while looks < LOOKS or len(seen) < RECORDS:  # in flush mode `none`, versions are published with a delay
                looks += 1
                load.go_on(until=len(load.acknowledged) + 100)
                state = reader.load_state()
                assert state.version >= before
                records = [(record.offset, record.value) for record in reader.read(0, state.next_offset)]
                assert [offset for offset, _ in records] == list(range(state.next_offset)), "versions are whole"
                assert records[: len(seen)] == seen, "each state is a prefix of the next"
                before, seen = state.version, records
                if flush_mode == "commit" and looks % 10 == 0:
                    published = {name.name for name in (directory / "_delta_log").iterdir()}
                    assert f"{state.version:020d}.json" in published
        load.finish()


@pytest.mark.quick
def test_second_writer_is_rejected_with_the_pid_of_the_owner(tmp_path):
    data = tmp_path / "data"
    with ServedBroker(data, log=tmp_path / "broker.log", options=[]) as broker:
        second = serve(data)
        error = json.loads(second.stderr.strip().splitlines()[-1])["error"]
        assert (second.returncode, error["code"]) == (9, "directory-locked")
        assert str(broker.ready["pid"]) in error["message"]
        with pytest.raises(DirectoryLockedError, match=str(broker.ready["pid"])):
            open_partition(data / "topic=orders-part=0")

    another = tmp_path / "another"
    with open_partition(another / "topic=orders-part=0"):
        third = serve(another)
    error = json.loads(third.stderr.strip().splitlines()[-1])["error"]
    assert (third.returncode, error["code"]) == (9, "directory-locked")
    assert f" {os.getpid()} " in error["message"]
