"""Writes a data directory and its archives: `python -m tests.compatibility.write_history_fixture FILE FIRST SECOND`.

Offsets 0 and 1 of six are archived in FIRST, and 2 and 3 in SECOND. Neither fixture may be regenerated.
2.1.0 wrote `history_3.tar.gz`, with the locations `january` and `february`. `history_4.tar.gz` has `usage` twice.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from exactlog.cli.main import main
from exactlog.testing import Broker


def write(folder, locations):
    with Broker(folder / "data") as broker:
        for number in range(6):
            broker.produce("usage", b"%d" % number)
        for end, name in zip(("2", "4"), locations, strict=True):
            flags = ["--to", end, "--archive", str(folder / name), "--yes"]
            assert main(["-b", broker.bootstrap_servers, "topic", "trim", "usage", *flags]) == 0


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary, tarfile.open(sys.argv[1], "w:gz") as archive:
        write(Path(temporary), sys.argv[2:])
        for path in Path(temporary).iterdir():
            archive.add(path, path.name)
