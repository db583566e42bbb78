"""Runs the work of Spark's tasks in this process."""

import pickle
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NoReturn

from pyspark import cloudpickle


class LocalTasks:
    """A `Tasks` without a JVM. As in Spark, a task gets copies, and may run more than once."""

    def __init__(self, cores: int = 2, attempts: int = 1) -> None:
        self.cores = cores
        self.attempts = attempts

    def run(self, work: Callable[[Any], Any], items: Sequence[Any]) -> Iterator[Any]:
        for item in items:
            results = [_copied(work)(_copied(item)) for _ in range(self.attempts)]
            yield _copied(results[-1])

    def failed_condition(self, *arguments: Any, **options: Any) -> NoReturn:
        raise NotImplementedError("only Spark evaluates SQL")


def _copied(value: Any) -> Any:
    return pickle.loads(cloudpickle.dumps(value))  # type: ignore[no-untyped-call]
