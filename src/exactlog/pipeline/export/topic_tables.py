"""Keeps one table for each topic whose name matches a pattern.

One job serves the topics in turn. A topic that fails is reported and tried again later, while the others continue.
"""

import fnmatch
import logging
import re
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final, Unpack

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.errors import ExactlogError, NotFoundError, UnavailableError
from exactlog.core.model.lag import HasOffsetLag
from exactlog.pipeline.errors import InvalidOptionError, SparkGoneError, explain
from exactlog.pipeline.export.arguments import ExportArguments, export_settings
from exactlog.pipeline.export.driver import (
    Export,
    Progress,
    open_export,
    pause,
    target_of,
)
from exactlog.pipeline.export.iceberg_catalog import table_name
from exactlog.pipeline.export.settings import ExportSettings
from exactlog.pipeline.export.target import target_location
from exactlog.pipeline.export.topic_names import topic_names
from exactlog.pipeline.read.lost_records import LostRange

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

_log = logging.getLogger("exactlog.pipeline")


_RETRY_S_MIN: Final = 1.0
_RETRY_S_MAX: Final = 300.0


class TopicTable(HasOffsetLag, Struct, frozen=True):
    """The result of a run for one topic.

    Attributes:
        rows, corrupt, lag, lost: as in `ExportReport`.
        error: the message of the error that its last attempt ended with, or None.
        code: the code of that error.
    """

    topic: str
    target: str
    rows: int = 0
    corrupt: int = 0
    lag: int = 0
    error: str | None = None
    code: str | None = None
    lost: tuple[LostRange, ...] = ()


class TopicTablesReport(Struct, frozen=True):
    """The result of a run for all topics. `failed` counts the tables that have an error."""

    rows: int
    corrupt: int
    failed: int
    is_stopped: bool
    tables: tuple[TopicTable, ...]


def export_topics(
    spark: "SparkSession",
    *,
    pattern: str,
    target: str | Path,
    kind: str = "delta",
    catalog: str | None = None,
    upsert: bool = False,
    order_by_timestamp: bool = False,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
    **arguments: Unpack[ExportArguments],
) -> TopicTablesReport:
    """Export each matching topic to a table of its own. With `follow`, also export the topics that are created later.

    A topic's failure is logged and listed in the report, not raised. The other arguments are those of `export_delta`
    and `export_iceberg`, and apply to every table.

    Args:
        pattern: a regular expression that must match the whole name of a topic.
        target: the directory or `s3://` prefix under which each table is named like its topic. With a catalog, it can
            also be a namespace.
        kind: `delta`, `iceberg` or `parquet`.

    Raises:
        InvalidOptionError, TargetError, SparkMissingError: the arguments are invalid.
        NotFoundError: no topic matches, and the run does not follow the log.
        ExactlogError: the topics cannot be listed, or Spark has exited.
    """
    settings = export_settings(
        kind=kind, catalog=catalog, upsert=upsert, order_by_timestamp=order_by_timestamp, **arguments
    )
    target_of(spark, _address_of("topic", target, catalog), settings)  # This checks the arguments, and opens nothing.
    matcher = _compiled(pattern)
    names = topic_names(settings.options)
    if not any(map(matcher.fullmatch, names)):
        _report_no_match(pattern, names, is_following=settings.follow)
    jobs: dict[str, _TopicJob] = {}
    is_stopped = False
    with ExitStack() as cleanup:
        while not is_stopped:
            for topic in filter(matcher.fullmatch, names):
                if topic not in jobs:
                    jobs[topic] = _TopicJob(spark, topic, _address_of(topic, target, catalog), settings, progress)
                    cleanup.callback(jobs[topic].close)
                is_stopped = is_stopped or is_stopping() or not jobs[topic].run_pass(is_stopping)
            if not settings.follow:
                break
            is_stopped = is_stopped or not pause(settings.interval_s, is_stopping)
            names = names if is_stopped else _listed_again(settings)
            for deleted in jobs.keys() - set(names):
                jobs[deleted].close()
    tables = tuple(job.outcome for _, job in sorted(jobs.items()))
    return TopicTablesReport(
        rows=sum(table.rows for table in tables),
        corrupt=sum(table.corrupt for table in tables),
        failed=sum(table.error is not None for table in tables),
        is_stopped=is_stopped,
        tables=tables,
    )


def _address_of(topic: str, root: str | Path, catalog: str | None) -> str:
    """Return the address of a topic's table. Only the job's arguments decide it, never a setting of the topic."""
    if catalog is not None and isinstance(root, str) and "/" not in root:
        return f"{root}.{table_name(topic)}"
    return target_location(root).child(topic).url


class _TopicJob:
    """The export of one topic. It is closed after a failure, and opened again after a pause that doubles.

    Attributes:
        outcome: the totals of the exports that have been closed.
    """

    def __init__(
        self, spark: "SparkSession", topic: str, address: str, settings: ExportSettings, progress: Progress
    ) -> None:
        self.outcome = TopicTable(topic, address)
        self._spark = spark
        self._settings = replace(settings, options=replace(settings.options, topics=(topic,)))
        self._progress = progress
        self._resources = ExitStack()
        self._export: Export | None = None
        self._retry_s = _RETRY_S_MIN
        self._retry_at = 0.0

    def run_pass(self, is_stopping: Callable[[], bool]) -> bool:
        """Export the topic's new records. Return False if a stop request interrupted that."""
        if time.monotonic() < self._retry_at:
            return True
        topic = self.outcome.topic
        try:
            if self._export is None:
                target = self.outcome.target
                self._export = self._resources.enter_context(
                    open_export(self._spark, target, self._settings, lambda line: self._progress(f"{topic}: {line}"))
                )
            is_complete = self._export.run_pass(is_stopping)
        except Exception as raised:
            error = explain(raised)
            if isinstance(error, SparkGoneError):
                raise error from raised
            self._fail(error)
            return True
        self.outcome, self._retry_s = replace(self.outcome, error=None, code=None), _RETRY_S_MIN
        if not self._settings.follow:
            self.close()
        return is_complete

    def close(self) -> None:
        if self._export is not None:
            done, self._export = self._export.report(is_stopped=False, rereads_log=False), None
            rows, corrupt = self.outcome.rows + done.rows, self.outcome.corrupt + done.corrupt
            self.outcome = replace(
                self.outcome, rows=rows, corrupt=corrupt, lag=done.lag, lost=self.outcome.lost + done.lost
            )
        self._resources.close()

    def _fail(self, error: ExactlogError) -> None:
        self.close()
        self.outcome = replace(self.outcome, error=str(error), code=error.code)
        again = f"; the next attempt is in {self._retry_s:.0f} s" if self._settings.follow else ""
        _log.error("the export of topic %s failed%s: %s. %s", self.outcome.topic, again, error, error.hint)
        self._retry_at, self._retry_s = time.monotonic() + self._retry_s, min(2 * self._retry_s, _RETRY_S_MAX)


def _compiled(pattern: str) -> re.Pattern[str]:
    try:
        return re.compile(pattern)
    except (re.error, TypeError) as error:
        raise InvalidOptionError(
            f"the topic pattern {pattern!r} is not a regular expression: {error}", hint="Write .* for any text."
        ) from error


def _report_no_match(pattern: str, names: Sequence[str], *, is_following: bool) -> None:
    """Raise `NotFoundError`, unless a following run can wait for a topic and the pattern is not meant as a wildcard."""
    problem = f"no topic matches the regular expression {pattern}"
    if meant := [name for name in names if fnmatch.fnmatchcase(name, pattern)]:
        raise NotFoundError(problem, hint=f"To match {meant[0]}, write .* for any text and . for any character.")
    if not is_following:
        raise NotFoundError(problem, hint="The pattern must match a topic's whole name.")
    _log.warning("%s yet", problem)


def _listed_again(settings: ExportSettings) -> list[str]:
    try:
        return topic_names(settings.options)
    except UnavailableError as error:
        _log.warning("the export waits for the broker: %s", error)
        return []
