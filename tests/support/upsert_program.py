"""A Spark driver that runs an upsert export, and sends itself SIGKILL before, during or after its second merge."""

import itertools
import json
import os
import signal
import sys
import threading

from exactlog.pipeline import export_delta, session
from exactlog.pipeline.export import upsert


def kill():
    os.kill(os.getpid(), signal.SIGKILL)


def kill_at_next_file(root, known):
    while set(root.rglob("*.parquet*")) <= known:
        pass
    kill()


def arm(moment):
    merge, numbers = upsert.merge_files, itertools.count(1)

    def merge_or_die(table, root, files, properties):
        if next(numbers) == 1:
            merge(table, root, files, properties)
            return
        if moment == "during":
            threading.Thread(target=kill_at_next_file, args=(root, set(root.rglob("*.parquet*")))).start()
        if moment != "before":
            merge(table, root, files, properties)
        kill()

    upsert.merge_files = merge_or_die


if __name__ == "__main__":
    order = json.loads(sys.argv[1])
    if order["kill"]:
        arm(order["kill"])
    export_delta(session("local[2]"), **order["arguments"], schema="infer", upsert=True)
