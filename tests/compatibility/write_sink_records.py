"""Prints the records that two loads and two batches leave, as JSON.

Usage: `python write_sink_records.py > sink_records_N.json`, with the release whose records are wanted. The records hold
hashes of paths, so the files have a fixed directory. The JSON files must never be regenerated.
"""

import json
import shutil
import sys
from contextlib import redirect_stdout
from pathlib import Path

import pyarrow as pa

from exactlog.cli.main import main
from exactlog.pipeline import Connection
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.pipeline.write.sink_transaction import CONTACT_SETTINGS, begin
from exactlog.pipeline.write.task_writer import write_alone
from exactlog.pipeline.write.write_options import WriteOptions
from exactlog.testing import Broker

LANDING = Path("/tmp/exactlog-landing")  # The tests use only its name.


def write_batch(broker, version):
    """Write a batch of one row, and return whether it was written."""
    options = WriteOptions(bootstrap=broker.bootstrap_servers, topic="fees", txn_app_id="nightly", txn_version=version)
    return bool(write_alone(options, begin(options, options.group_id), [pa.record_batch({"value": [b"1"]})]).written)


async def records(client):
    return {
        group.group_id: [committed.offset, committed.metadata]
        for group in await client.list_groups()
        for committed in (await client.list_committed_offsets(group.group_id, is_stable=True)).values()
    }


if __name__ == "__main__":
    with Broker() as running, redirect_stdout(sys.stderr):
        for day in ("mon", "tue"):  # Tuesday's file equals Monday's, so it is skipped.
            (LANDING / day).mkdir(parents=True)
            (LANDING / day / "fees.jsonl").write_text("1\n")
            assert main(["-b", running.bootstrap_servers, "pipeline", "load", str(LANDING / day), "fees"]) == 0
        shutil.rmtree(LANDING)
        for number in (5, 7):
            write_batch(running, number)
        with ClientThread(Connection(running.bootstrap_servers), CONTACT_SETTINGS) as thread:
            found = thread.run(records)
    sys.stdout.write(json.dumps(found, indent=2) + "\n")
