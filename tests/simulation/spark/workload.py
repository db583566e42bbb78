"""One seed: an optional earlier run, the run that the fault strikes, and another run if that one fails."""

import itertools
import threading
from collections import Counter
from concurrent.futures import Future
from unittest.mock import patch

from exactlog import pipeline
from exactlog.pipeline.write import job_turns
from exactlog.pipeline.write.recent_batches import RecentBatches
from tests.simulation.spark import causes
from tests.simulation.spark.cluster import HANG_S
from tests.simulation.spark.daemon import RUN_PROPERTY
from tests.simulation.spark.faults import Fault
from tests.simulation.spark.jobs import JOB_CLASSES

_OUTAGE_TIMEOUT_MS = 1500
_SMALL_BATCH_ROWS = 15
_STARTS_MAX = 10


class Scenario:
    """`run` raises an `AssertionError` if the job is wrong. `history` gets the steps and the outcomes."""

    def __init__(self, plan, cluster, points, *, brokers, folder, history):
        self._outcomes = history.outcomes
        self._plan = plan
        self._cluster = cluster
        self._points = points
        self._note = history.note
        self._job = JOB_CLASSES[plan.job](plan, cluster, brokers, folder)
        self._fault = Fault(plan, cluster, brokers, history.note)
        self._arrivals = []
        self._predictions = itertools.cycle([plan.one_writer == "even", plan.one_writer == "odd"])

    def run(self):
        with patch.object(RecentBatches, "expects_small", self._predict_small):
            self._run()

    def _predict_small(self):
        """Let the seed choose each micro-batch's route, because the result must be right after any prediction."""
        is_small = next(self._predictions)
        self._outcomes.add("used one writer" if is_small else "used several writers")
        if {"used one writer", "used several writers"} <= self._outcomes:
            self._outcomes.add("switched routes")
        return is_small

    def _run(self):
        batch_rows = _SMALL_BATCH_ROWS if self._plan.small_batches else 10_000
        self._cluster.spark.conf.set("spark.sql.execution.arrow.maxRecordsPerBatch", batch_rows)
        if self._plan.growth is not None:
            self._run_undisturbed()
            self._check_exact()
            self._grow()
        failures = self._run_with_fault()
        for _, error in failures:
            self._outcomes.add(f"failed with {error.code}")
            is_true = causes.is_true_cause(error, self._plan, has_struck=self._fault.has_struck)
            assert is_true, f"the fault does not explain the error {error.code}: {error}"
        if failures:
            self._recover([half for half, _ in failures])
        self._check_exact()

    def saw_comparison(self):
        return any(arrival.comparison == "true" for arrival in self._arrivals)

    def _grow(self):
        """Change the source. A new topic starts at its oldest record, but an added partition must be read from 0."""
        self._job.source.grow(self._plan.growth, self._plan.expired)
        if self._plan.growth == "partition" and self._plan.expired:
            error = self._start().result(HANG_S)
            assert error is not None, "the job did not report the expired records of an added partition"
            assert causes.is_of_expiry(error), f"expired records do not explain the error {error.code}: {error}"
            self._job.accepts_loss = True

    def _run_with_fault(self):
        """Return the half of the rows and the error of each run that has failed."""
        self._job.timeout_ms = _OUTAGE_TIMEOUT_MS if self._plan.fault == "outage" else None
        self._cluster.wait_for_executors()
        try:
            runs = self._start_two() if self._plan.overlap else [(None, self._start(None, self._fault.meet))]
            errors = [(half, run.result(HANG_S)) for half, run in runs]
        finally:
            self._fault.end()
            self._job.timeout_ms = None
        self._outcomes.add("struck" if self._fault.has_struck else "not struck")
        if any(arrival.attempt for arrival in self._arrivals):
            self._outcomes.add("retried a task")
        if self._cluster.has_rerun({arrival.stage for arrival in self._arrivals}):
            self._outcomes.add("reran a stage")
        return [(half, error) for half, error in errors if error is not None]

    def _start_two(self):
        """Start a run, and hold its first task until a second run has a task too, or has ended."""
        halves = (0, 1) if self._plan.overlap == "other" else (None, None)
        first_task = threading.Lock()
        first_is_running, second_is_running = threading.Event(), threading.Event()
        only_second_caches = self._plan.fault == "blocks" and not self._plan.user_cache

        def meet_first(arrival):
            if first_task.acquire(blocking=False):
                first_is_running.set()
                second_is_running.wait(HANG_S)
            return not only_second_caches and self._fault.meet(arrival)

        def meet_second(arrival):
            second_is_running.set()
            return self._fault.meet(arrival)

        first = self._start(halves[0], meet_first)
        first.add_done_callback(lambda _: first_is_running.set())
        first_is_running.wait(HANG_S)
        second = self._start(halves[1], meet_second)
        second.add_done_callback(lambda _: second_is_running.set())
        return list(zip(halves, (first, second), strict=True))

    def _recover(self, halves):
        """Run only the failed runs again, so that they cannot repair a run that has reported success."""
        stored = self._job.stored_ids()
        _check_rows(stored, expected=self._job.source.keys.keys() & stored)
        if self._job.resumes:
            self._job.source.grow("records")
        with patch.object(job_turns, "STALLED_S", 0.5):  # An outage leaves a transaction for the next run to wait for.
            for half in dict.fromkeys(halves):
                self._run_undisturbed(half)

    def _run_undisturbed(self, half=None):
        error = self._start(half).result(HANG_S)
        assert error is None, f"a run without a fault failed with {error.code}: {error}"

    def _check_exact(self):
        self._job.settle()
        _check_rows(self._job.stored_ids(), expected=self._job.expected_ids())

    def _start(self, half=None, meet=lambda _: False):
        """Start a run in a thread that cannot keep the search from exiting. Return the future of its error, or None."""
        number, result = next(self._points.run_numbers), Future()

        def watch(arrival):
            self._arrivals.append(arrival)
            self._note(f"run {number}", f"stage {arrival.stage}, task {arrival.task}.{arrival.attempt}", arrival.point)
            return meet(arrival)

        def run():
            for _ in range(_STARTS_MAX):
                error = self._error_of_run(number, half)
                self._note(f"run {number}", "succeeded" if error is None else f"failed with {error.code}: {error}")
                if error is None or not causes.is_of_busy_machine(error):
                    break
            result.set_result(error)

        self._points.watchers[number] = watch
        threading.Thread(target=run, daemon=True).start()
        return result

    def _error_of_run(self, number, half):
        spark = self._cluster.spark
        try:
            pipeline.register(spark)
            spark.sparkContext.setLocalProperty(RUN_PROPERTY, f"{self._points.port} {number}")
            self._job.run(half)
        except Exception as error:  # noqa: BLE001  the caller checks its cause
            return pipeline.explain(error)
        return None


def _check_rows(stored, *, expected):
    lost = sorted(expected.difference(stored))
    surplus = sorted((Counter(stored) - Counter(expected)).elements())
    problem = f"of {len(expected)} rows, {len(lost)} are lost {lost[:5]} and {len(surplus)} are surplus {surplus[:5]}"
    assert (lost, surplus) == ([], []), problem
