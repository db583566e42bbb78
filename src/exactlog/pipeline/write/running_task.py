"""What a writing task knows about itself, from Spark's task context."""

from msgspec import Struct
from pyspark import TaskContext

from exactlog.pipeline.tasks import BATCH_PROPERTY, QUERY_PROPERTY
from exactlog.pipeline.write.task_writer import TaskContextMissingError, check_attempt


class RunningTask(Struct, frozen=True):
    """The current task's partition number, streaming query id and micro-batch number."""

    number: int
    query: str | None
    micro_batch: int | None

    @property
    def spread_from(self) -> int:
        """The first partition for rows without a key. It moves with the micro-batch, which may have only one task."""
        return self.number + (self.micro_batch or 0)


def running_task() -> RunningTask:
    """Return the current task. Raises `TaskContextMissingError`."""
    context = _context()
    micro_batch = context.getLocalProperty(BATCH_PROPERTY)
    number = None if micro_batch is None else int(micro_batch)
    return RunningTask(context.partitionId(), context.getLocalProperty(QUERY_PROPERTY), number)


def first_attempt() -> RunningTask:
    """Return the current task after checking that it may send rows in a shared transaction (see `check_attempt`)."""
    check_attempt(attempt_number=_context().attemptNumber(), is_speculative=is_enabled("spark.speculation"))
    return running_task()


def is_enabled(setting: str) -> bool:
    """Return whether the session of the current task has set a property to true."""
    return (_context().getLocalProperty(setting) or "").strip().lower() == "true"


def _context() -> TaskContext:
    context = TaskContext.get()
    if context is None:
        raise TaskContextMissingError("rows can only be written inside a Spark task")
    return context
