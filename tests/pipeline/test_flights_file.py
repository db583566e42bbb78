"""The flights CSV goes through `load`, `sql` and `export --follow`, with a kill and a new field on the way."""

import json
import os
import signal
import subprocess
import sys
import tarfile
import zipfile

import pyarrow.compute as pc
import pyarrow.csv
import pytest
from deltalake import DeltaTable

from demo.flight_table import TABLE, fetch_archive
from exactlog.testing import Broker
from tests.peers import PROJECT
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import require_tools
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1800), pytest.mark.xdist_group("own_spark")]

FLIGHTS = 336_776
IDENTITY = ["year", "month", "day", "carrier", "flight", "origin", "sched_dep_time"]


@pytest.fixture
def files(tmp_path):
    """The flights in two files. The second has one more column."""
    with (
        tarfile.open(fetch_archive(PROJECT / ".cache" / "nycflights13")) as package,
        zipfile.ZipFile(package.extractfile(TABLE)) as zipped,
    ):
        header, *lines = zipped.read("flights.csv").decode().splitlines()
    early, late = tmp_path / "early.csv", tmp_path / "late.csv"
    early.write_text("\n".join([header, *lines[:300_000]]))
    late.write_text("\n".join([f"{header},gate", *(f"{line},B7" for line in lines[300_000:])]))
    return early, late


def wait_while_running(condition, process):
    wait_until(lambda: process.poll() is not None or condition(), timeout_s=600)
    assert process.poll() is None or condition(), process.returncode


def row_count(target):
    if not any(target.glob("_delta_log/*.json")):
        return 0
    return sum(DeltaTable(target).get_add_actions().column("num_records").to_pylist())


def test_each_flight_reaches_the_delta_table_once(files, tmp_path):
    with skip_without_peer():
        require_tools("java")
    target, started = tmp_path / "lake", []

    def start(*arguments):
        command = [sys.executable, "-m", "exactlog.cli.main", "-b", broker.bootstrap_servers, "pipeline", *arguments]
        started.append(subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True))
        return started[-1]

    def finish(process):
        printed, _ = process.communicate()
        assert process.returncode == 0
        return json.loads(printed)

    def load(file):
        return finish(start("load", file, "flights", "--key-field", "tailnum", "--null", "NA", "--infer-numbers"))

    export = ("export", "--topic", "flights", "--target", target, "--schema", "infer", "--follow", "--interval", "0.2")
    with Broker() as broker:
        broker.create_topic("flights", partitions=3)
        try:
            assert load(files[0])["records"] == 300_000
            killed = start(*export)
            wait_while_running(lambda: row_count(target) == 300_000, killed)
            committed = set(target.rglob("*.parquet"))
            load(files[1])
            wait_while_running(lambda: set(target.rglob("*.parquet")) != committed, killed)
            os.killpg(killed.pid, signal.SIGKILL)

            resumed = start(*export)
            assert load(files[1])["is_skipped"]
            (summary,) = finish(start("sql", "SELECT count(*) n, sum(arr_delay) minutes, count(gate) g FROM flights"))
            wait_while_running(lambda: row_count(target) >= FLIGHTS, resumed)
            resumed.terminate()
            assert finish(resumed)["is_stopped"]
        finally:
            for process in started:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
                process.stdout.close()

    original = pyarrow.concat_tables(map(pyarrow.csv.read_csv, files), promote_options="default")
    found = pyarrow.Table.from_struct_array(
        DeltaTable(target).to_pyarrow_dataset().to_table(columns=["value"])["value"]
    )
    compared, order = [*IDENTITY, "arr_delay", "gate"], [(name, "ascending") for name in IDENTITY]
    assert summary == {"n": FLIGHTS, "minutes": pc.sum(original["arr_delay"]).as_py(), "g": FLIGHTS - 300_000}
    assert found.select(compared).sort_by(order).equals(original.select(compared).sort_by(order))
