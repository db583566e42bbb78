"""Writes `key_erasure_1.tar.gz`: a data directory and an archive from which a key was erased.

python -m tests.compatibility.write_key_erasure_fixture tests/compatibility/archives/key_erasure_1.tar.gz
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from exactlog.cli.main import main
from exactlog.client import NewRecord
from exactlog.testing import Broker
from tests.support.wrong_clock import with_client


def write(folder):
    with Broker(folder / "broker") as broker:

        def produce():
            for keys in ([b"ann", b"bob", b"ann"], [b"ann"]):
                records = [NewRecord(b"address of " + key, key) for key in keys]
                with_client(broker, lambda client, records=records: client.produce("usage", records))

        def command(*words):
            assert main(["topic", *words, "--yes", "-b", broker.bootstrap_servers]) == 0

        produce()
        command("trim", "usage", "--to", "end", "--archive", str(folder / "history"))
        produce()
        command("erase", "usage", "--key", "ann")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, tarfile.open(sys.argv[1], "w:gz") as archive:
        write(Path(folder))
        Path(folder, "broker", "lock").unlink()
        for name in ("broker", "history"):
            archive.add(Path(folder, name), name)
