"""Keeps a plain `df.write` from committing after its call was interrupted, or its job group was cancelled.

The JVM continues a call that Python has left, and PySpark has no hook around a write. So `session` wraps the methods
`format` and `save` of its writer, and gives each call for exactlog a `CommitPermit`. Other formats pass unchanged.

The permit is withdrawn when an exception leaves the call, and not when a signal arrives. So no signal handler is
replaced, a program whose handler lets the write finish still commits, and the writes of other threads continue.
"""

import logging
from collections.abc import Callable, Mapping
from functools import cache, wraps
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

from exactlog.pipeline.write.commit_permit import PERMIT_OPTION, CommitPermit, Outcome

if TYPE_CHECKING:
    from pyspark import SparkContext
    from pyspark.sql import SparkSession

_log = logging.getLogger("exactlog.pipeline")

_OUTCOME_TIMEOUT_S: Final = 90.0
"""Longer than the sink waits for the broker's response to a commit."""
_NOTES: Final[Mapping[Outcome | None, str]] = {
    "committed": "the interrupted write had already begun its commit, and has committed all its rows; do not repeat it",
    "unknown": "the interrupted write had already begun its commit, whose outcome is unknown; check whether the topic "
    "has its rows before you repeat it",
}

_running: Final["WeakKeyDictionary[SparkContext, dict[CommitPermit, str | None]]"] = WeakKeyDictionary()
"""The running writes of each context that `session` has returned, each with its job group."""


def guard_writes(context: "SparkContext") -> None:
    """Give the plain writes of a context their permits from now on."""
    _wrap_methods()
    _running.setdefault(context, {})


def activate(spark: "SparkSession") -> None:
    """Make a session the active one of this thread in the JVM, where Spark's writers look for a Python data source."""
    jvm: Any = spark._jvm  # noqa: SLF001  PySpark has no public call that sets it
    getattr(jvm, "org.apache.spark.sql.SparkSession").setActiveSession(spark._jsparkSession)  # noqa: SLF001


@cache
def _wrap_methods() -> None:
    from pyspark import SparkContext  # noqa: PLC0415  optional dependency
    from pyspark.sql import DataFrameWriter  # noqa: PLC0415

    for owner, name, wrap in (
        (DataFrameWriter, "format", _noting_format),
        (DataFrameWriter, "save", _with_permit),
        (SparkContext, "cancelJobGroup", _withdrawing_permits),
    ):
        method = getattr(owner, name)
        setattr(owner, name, wraps(method)(wrap(method)))


def _noting_format(set_format: Callable[..., object]) -> Callable[..., object]:
    def format_of(writer: Any, source: str) -> object:  # noqa: ANN401  the writer gains an attribute
        writer.exactlog_format = source  # The JVM's writer does not reveal it.
        return set_format(writer, source)

    return format_of


def _with_permit(save: Callable[..., None]) -> Callable[..., None]:
    def save_with_permit(writer: Any, path: object = None, format: object = None, *args: Any, **named: Any) -> None:  # noqa: A002, ANN401  PySpark's signature
        from pyspark import SparkFiles  # noqa: PLC0415  optional dependency

        spark = writer._spark  # noqa: SLF001  the writer has no public attribute
        running = _running.get(spark.sparkContext)
        if running is None or str(format or getattr(writer, "exactlog_format", "")).lower() != "exactlog":
            save(writer, path, format, *args, **named)
            return
        _ensure_active(spark)
        permit = CommitPermit.create(SparkFiles.getRootDirectory())
        try:
            running[permit] = spark.sparkContext.getLocalProperty("spark.jobGroup.id")
            save(writer.option(PERMIT_OPTION, permit.folder), path, format, *args, **named)
        except BaseException as error:
            permit.withdraw()
            if not _is_from_spark(error):
                _report_outcome(permit, error)
            raise
        finally:
            permit.discard()
            running.pop(permit, None)

    return save_with_permit


def _withdrawing_permits(cancel: Callable[..., None]) -> Callable[..., None]:
    def cancel_job_group(context: "SparkContext", groupId: str) -> None:  # noqa: N803  PySpark's signature
        for permit, group in _running.get(context, {}).copy().items():
            if group == groupId:
                permit.withdraw()
        cancel(context, groupId)

    return cancel_job_group


def _ensure_active(spark: "SparkSession") -> None:
    """Activate the session after an interrupt, which has given this Python thread a new thread in the JVM."""
    jvm: Any = spark._jvm  # noqa: SLF001  `SparkSession.getActiveSession` would also replace Python's session
    if getattr(jvm, "org.apache.spark.sql.SparkSession").getActiveSession().isEmpty():
        activate(spark)


def _is_from_spark(error: BaseException) -> bool:
    """Return whether the JVM's call has ended with this error, which then states the outcome itself."""
    from py4j.protocol import Py4JJavaError  # noqa: PLC0415  optional dependency
    from pyspark.errors import PySparkException  # noqa: PLC0415

    return isinstance(error, Py4JJavaError | PySparkException)


def _report_outcome(permit: CommitPermit, error: BaseException) -> None:
    """Wait for a commit that has begun, and report it in the log and in the error's traceback."""
    outcome: Outcome | None = "unknown"
    try:
        outcome = permit.outcome(timeout_s=_OUTCOME_TIMEOUT_S)
    finally:  # A second Ctrl-C ends the wait.
        if note := _NOTES.get(outcome):
            _log.warning("%s", note)
            error.add_note(f"exactlog: {note}")
