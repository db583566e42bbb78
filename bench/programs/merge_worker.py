"""Handles a backlog of some topics with an empty handler, and prints the cost of a record as JSON."""

import json
import sys
import time
from itertools import count
from uuid import uuid4

from bench.programs.processor_worker import BATCH_RECORDS, peak_mb
from exactlog.eos import Processor


def main() -> None:
    address, total, *topics = sys.argv[1:]
    calls, timed_calls, times = count(), {BATCH_RECORDS, int(total) - 1}, []

    def handle(_record: object, _transaction: object) -> None:
        if next(calls) in timed_calls:
            times.append(time.perf_counter())

    Processor(address, group=str(uuid4()), topics=topics, handle=handle).run(follow=False)
    print(json.dumps({"record_us": (times[1] - times[0]) * 1e6 / (int(total) - BATCH_RECORDS), "peak_mb": peak_mb()}))


if __name__ == "__main__":
    main()
