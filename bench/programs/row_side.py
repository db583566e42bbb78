"""Measures exactlog's side of a row with whichever exactlog it imports. The side's servers run the same source.

python -m bench.programs.row_side MODULE ROW OPTIONS

Each line of its input has the seconds of a round, and gets a line with the round's figures.
"""

import gc
import importlib
import json
import signal
import sys
from pathlib import Path

from bench.harness.rows import Options, Session


def main(module: str, name: str, settings: str) -> None:
    (row,) = [row for row in importlib.import_module(module).ROWS if row.name == name]
    given = json.loads(settings)
    options = Options(**given | {"python": given["python"] and Path(given["python"])})
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # unwind, so that the servers are stopped
    gc.freeze()
    with Session(options) as session:
        run = row.ours(session)
        print("{}", flush=True)
        for line in sys.stdin:
            print(json.dumps(run(float(line))), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
