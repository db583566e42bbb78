"""A Spark driver that runs an upsert export, and sends itself SIGKILL before, during or after its second merge."""

import itertools
import json
import os
import signal
import sys
import threading
from pathlib import Path

from exactlog.pipeline import export_delta, session
from exactlog.pipeline.export.delta import log as delta_log
from exactlog.pipeline.export.upsert.merges import Upserts


def kill():
    os.kill(os.getpid(), signal.SIGKILL)


def kill_at_next_file(root, known):
    while set(root.rglob("*.parquet*")) <= known:
        pass
    kill()


def arm(moment, root):
    merge, commit, numbers = Upserts.merge, delta_log.DeltaLog.commit, itertools.count(1)

    def commit_and_die(*arguments):
        if moment == "after":
            commit(*arguments)
        kill()

    def merge_or_die(*arguments):
        if next(numbers) == 2:
            if moment == "before":
                kill()
            if moment == "during":
                threading.Thread(target=kill_at_next_file, args=(root, set(root.rglob("*.parquet*")))).start()
            delta_log.DeltaLog.commit = commit_and_die
        return merge(*arguments)

    Upserts.merge = merge_or_die


if __name__ == "__main__":
    order = json.loads(sys.argv[1])
    if order["kill"]:
        arm(order["kill"], Path(order["arguments"]["target"]))
    export_delta(session("local[2]"), **order["arguments"], schema="infer", upsert=True)
