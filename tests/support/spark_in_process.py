"""The part of a Spark session that an export without DDL or a transform uses. Its tasks run in this process."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pyarrow as pa

from tests.support.local_tasks import LocalTasks


class SparkInProcess:
    def __init__(self) -> None:
        self.sparkContext = SimpleNamespace(defaultParallelism=1, master="local")

    def range(self, start: int, end: int, step: int, _partitions: int) -> SimpleNamespace:
        def map_in_arrow(work: Callable[..., Any], _schema: object) -> SimpleNamespace:
            def task(number: int) -> list[Any]:
                return [row for batch in work([pa.record_batch({"id": [number]})]) for row in batch.to_pylist()]

            rows = [row for result in LocalTasks().run(task, range(start, end, step)) for row in result]
            return SimpleNamespace(collect=lambda: rows)

        return SimpleNamespace(columns=["id"], mapInArrow=map_in_arrow)
