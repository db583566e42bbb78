"""The loop of every export: one pass, or passes until a stop request, for one table or several.

A table's progress is stored in the table. So the recovery from any failure is that of a restart: close the source and
the target, and open them again. Nothing in memory may be reused, because a commit that failed may still have taken
effect, and only the table knows.

A following run waits out an *outage*, which is a failure of a server or a disk. Any other error would occur again, so
it ends a run with one table. A run with several tables reports it, and continues with the others.

A server's "not found" may be either. A proxy sends it while the server behind it restarts, and the server itself sends
it after the table was dropped. So it counts as an outage for a few minutes.
"""

import logging
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

from exactlog.clouds.aws_profile import forget_aws_profile
from exactlog.core.model.backoff import Backoff
from exactlog.core.model.errors import ConfigError, ExactlogError
from exactlog.pipeline.errors import SparkFailedError, SparkGoneError, WorkerFailedError, causes, explain
from exactlog.pipeline.export.run.driver import Export, Progress, open_export
from exactlog.pipeline.export.run.local_target import warn_if_spark_looks_elsewhere
from exactlog.pipeline.export.run.metrics import serving_metrics
from exactlog.pipeline.export.run.pacing import CommitBudget, pause_after
from exactlog.pipeline.export.run.report import ExportReport, Tally
from exactlog.pipeline.export.settings import ExportSettings
from exactlog.pipeline.export.table.target import ReportedMissingError
from exactlog.pipeline.lag.reporter import LagReporter, SourceOffsets
from exactlog.secret_text import safe_cause

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

_log = logging.getLogger("exactlog.pipeline")

_STOP_POLL_S: Final = 0.1
_RETRY_S_MIN: Final = 1.0
_OUTAGE_RETRY_S_MAX: Final = 30.0
_RETRY_S_MAX: Final = 300.0
_MISSING_S_MAX: Final = 180.0
_OUTAGE_CODES: Final = frozenset({"storage-failed", "files-missing", "delta-failed", "iceberg-failed"})


def run_export(
    spark: "SparkSession",
    target: str | Path,
    settings: ExportSettings,
    *,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
) -> ExportReport:
    """Export the new records to one table, in waves of tasks with one commit for each wave.

    Args:
        progress: called after each wave.
        is_stopping: polled between waves.

    Raises:
        ExactlogError: the source, the target or Spark failed. Earlier waves stay committed, and nothing of the failed
            wave is visible.
    """
    warn_if_spark_looks_elsewhere(spark, target, settings.table.catalog)
    job = TableJob(spark, target, settings, progress, is_alone=True)
    is_stopped = run_passes(lambda: [job], settings, is_stopping)
    return job.tally.report(is_stopped=is_stopped)


def run_passes(
    current_jobs: Callable[[], Iterable[TableJob]], settings: ExportSettings, is_stopping: Callable[[], bool]
) -> bool:
    """Give each job a pass, and repeat that if the run follows the log. Return whether a stop request ended it."""
    tallies: dict[str, Tally] = {}
    with serving_metrics(settings.metrics_address, tallies), ExitStack() as cleanup:
        if settings.lag_group is not None:
            reporter = LagReporter(settings.lag_group, lambda: [each.exported for each in tallies.copy().values()])
            cleanup.callback(reporter.close)
        started: set[TableJob] = set()

        def run_each() -> bool:
            """Give each job a pass. Return False if a stop request interrupted that."""
            for index, job in enumerate(current_jobs()):
                if index and is_stopping():
                    return False
                if job not in started:
                    started.add(job)
                    tallies[str(job.address)] = job.tally
                    cleanup.enter_context(closing(job))
                if not job.run_pass(is_stopping):
                    return False
            return True

        while (is_complete := run_each()) and settings.follow and _pause(settings.interval_s, is_stopping):
            pass
        for job in started:
            if not job.finish():  # Each further job would wait for the unreachable log again.
                break
        return settings.follow or not is_complete


class TableJob:
    """The export to one table. It is closed after a failure, and opened again after a pause that doubles.

    Args:
        is_alone: whether the run has no other table, so that a failure other than an outage ends it.
    """

    def __init__(
        self,
        spark: "SparkSession",
        address: str | Path,
        settings: ExportSettings,
        progress: Progress,
        *,
        is_alone: bool,
    ) -> None:
        self.address = address
        self.tally = Tally(str(address))
        self._spark = spark
        self._settings = settings
        self._progress = progress
        self._is_alone = is_alone
        self._resources = ExitStack()
        self._export: Export | None = None
        self._failures = 0
        self._retry_at = 0.0
        self._was_waiting = False
        self._missing_since = 0.0
        self._merge_at = 0.0
        self._budget = CommitBudget()

    def run_pass(self, is_stopping: Callable[[], bool]) -> bool:
        """Export the new records, unless a retry is not due yet. Return False if a stop request interrupted that."""
        if time.monotonic() < self._retry_at:
            return True
        try:
            if self._export is None:
                opening = open_export(self._spark, self.address, self._settings, self._progress, self.tally)
                self._export = self._resources.enter_context(opening)
            is_complete = self._paced_pass(self._export, is_stopping)
        except Exception as raised:  # noqa: BLE001  `_fail` raises or reports it
            self._fail(raised)
            return True
        self.tally.succeeded()
        self._failures = 0
        if not self._settings.follow:
            self.finish()
        return is_complete

    def finish(self) -> bool:
        """Complete the report of an open export, and close it. Return False if its log could not be read."""
        with closing(self):
            return self._export is None or self._export.finish()

    def retire(self) -> None:
        """Close the export of a deleted topic. It no longer waits for an outage, and its table may be deleted too."""
        self.close()
        self.tally.exported = SourceOffsets()
        self.tally.version = None
        if self.tally.error is not None and self.tally.error.retryable:
            self.tally.error = None

    def close(self) -> None:
        self._export = None
        self._resources.close()

    def _paced_pass(self, export: Export, is_stopping: Callable[[], bool]) -> bool:
        """Run a pass, or only update the metrics if earlier commits have earned a pause. Other tables do not wait."""
        began = time.monotonic()
        if began < max(self._merge_at, self._budget.available_at):
            export.measure_lag()
            return True
        commits = self.tally.commits
        is_complete = export.run_pass(is_stopping)
        if not self._settings.is_paced:
            return is_complete
        if self.tally.commits == commits + 1:  # A pass of several commits has a backlog.
            self._budget.spend(began)
        interval_s = self._settings.interval_s
        if (pause_s := pause_after(export.last_merge)) > interval_s:
            self._merge_at = time.monotonic() + pause_s
            megabytes = export.last_merge.replaced_bytes / 1e6
            pause_s = max(pause_s, self._budget.available_at - time.monotonic())
            self._progress(f"rewrote {megabytes:.1f} MB, so the next commit waits {pause_s:.0f} s; see --interval")
        elif self._budget.available_at > time.monotonic() + interval_s and self.tally.is_new_warning("pace"):
            self._progress("while records keep arriving, the export commits once a minute; see --interval")
        return is_complete

    def _fail(self, raised: Exception) -> None:
        """Close the export and schedule the next attempt. Raise an `ExactlogError` instead if the run must end."""
        self.close()
        error = explain(raised)
        # Before the first success, a wrong address or password is more likely than an outage.
        waits = self._settings.follow and self.tally.succeeded_at is not None and self._may_pass(raised)
        if isinstance(error, SparkGoneError) or (self._is_alone and not waits):
            if error is raised:
                raise error
            raise error from safe_cause(raised)
        if self.tally.error is None or (self.tally.error.code, self._was_waiting) != (error.code, waits):
            self._log_failure(error, waits=waits)
        self._was_waiting = waits
        self.tally.error = error
        self._failures += 1
        backoff_s = Backoff(first=_RETRY_S_MIN, longest=_OUTAGE_RETRY_S_MAX if waits else _RETRY_S_MAX)
        self._retry_at = time.monotonic() + backoff_s.pause_after(self._failures)
        if waits:
            forget_aws_profile()
        else:
            self.tally.version = None  # The user may cure this failure by deleting the table.

    def _may_pass(self, raised: Exception) -> bool:
        """Return whether waiting may cure a failure. `tally.error` is still that of the attempt before it."""
        if not isinstance(raised, ReportedMissingError):
            return is_outage(raised, self._settings)
        if not isinstance(self.tally.error, ReportedMissingError):
            self._missing_since = time.monotonic()
        return time.monotonic() - self._missing_since < _MISSING_S_MAX

    def _log_failure(self, error: ExactlogError, *, waits: bool) -> None:
        if waits:
            _log.warning("the export to %s is interrupted, and keeps trying: %s", self.address, error)
        elif self._settings.follow:
            _log.error("the export to %s failed, and keeps trying: %s. %s", self.address, error, error.hint)
        else:
            _log.error("the export to %s failed: %s. %s", self.address, error, error.hint)


def is_outage(raised: Exception, settings: ExportSettings) -> bool:
    """Return whether a broker, registry, disk, bucket, catalog or executor failed, rather than a check of ours."""
    error = explain(raised)
    if error.retryable or error.code in _OUTAGE_CODES:
        return True
    if any(isinstance(each, ConfigError) and each.retryable for each in causes(raised)):
        return True  # Temporary keys could not be renewed.
    if isinstance(raised, SparkFailedError | WorkerFailedError):
        return settings.transform is None  # The user's code would fail at the same record again.
    # delta-rs, which may not be installed, reports some failed requests with its base class.
    return any(isinstance(each, OSError) or type(each).__name__ == "DeltaError" for each in causes(raised))


def _pause(seconds: float, is_stopping: Callable[[], bool]) -> bool:
    """Wait between two passes, at least for a moment. Return False as soon as a stop is requested."""
    resume_at = time.monotonic() + max(seconds, _STOP_POLL_S)
    while not (is_stopped := is_stopping()) and time.monotonic() < resume_at:
        time.sleep(_STOP_POLL_S)
    return not is_stopped
