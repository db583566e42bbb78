"""Runs the work of Spark's tasks in this process."""

import pickle

from pyspark import cloudpickle


class LocalTasks:
    """A `Tasks` without a JVM. As in Spark, a task gets copies, and may run more than once."""

    def __init__(self, cores=2, attempts=1):
        self.cores = cores
        self.attempts = attempts

    def run(self, work, items):
        for item in items:
            results = [_copied(work)(_copied(item)) for _ in range(self.attempts)]
            yield _copied(results[-1])


def _copied(value):
    return pickle.loads(cloudpickle.dumps(value))
