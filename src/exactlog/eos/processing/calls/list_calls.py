"""Calls a batch handler, and halves a list that fails until one record fails alone.

Nothing shows which record of a list an output or a row belongs to. So a list that has succeeded becomes one
`RecordList`, which is stored, moves with its partition and commits like a single record with the list's last offset.
No later step can then commit an offset inside the list, which would lose or double a part of the output.

A list has only one partition. The output of a mixed list would have to be stored under one of them, and after a
rebalance the newer output of the others could overtake it.

A list of one is just its record, so it takes the same path as with `handle=`: retries, a dead letter, or a retry topic.
"""

from collections.abc import Callable, Sequence
from time import monotonic
from typing import Any

from exactlog.core.group.retry_format import retry_step_of
from exactlog.eos.processing.batch import BATCH_BYTES_MAX, Handled, ProcessorTransaction
from exactlog.eos.processing.calls.caller import CallResults, HandlerCaller
from exactlog.eos.processing.calls.event_loops import RunCoroutine
from exactlog.eos.processing.calls.failures import is_outage
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.records import (
    Record,
    RecordList,
    contents_of,
    headers_of,
    partition_of,
    records_of,
    restore,
)
from exactlog.eos.runtime.interruptions import OutputRejectedError
from exactlog.eos.runtime.output import Output


class ListCaller(HandlerCaller):
    """Replaces `HandlerCaller` for `handle_batch=`.

    `undo` removes the rows of a failed call, or raises an error. `is_stale` returns whether the last call was only
    interrupted, so that the earlier ones commit first.
    """

    def __init__(
        self,
        job: ProcessorJob,
        wait: RunCoroutine,
        undo: Callable[[CallResults], None] = lambda _: None,
        needs_commit: Callable[[], bool] | None = None,
        is_stale: Callable[[], bool] = lambda: False,
    ) -> None:
        super().__init__(job, wait, needs_commit)
        self._undo = undo
        self._is_stale = is_stale
        self._handler = self._call

    def _call(self, record: Record, transaction: ProcessorTransaction) -> object:
        """Pass copies, because the handler may sort or clear its list."""
        del transaction.record
        records: Sequence[Any] = records_of(record)
        transaction.records = list(records)
        return self._job.options.handle(list(records), transaction)

    def handle(
        self,
        records: Sequence[Record],
        seconds: float,
        db: object = None,
        after_each: Callable[[list[Output]], None] | None = None,
    ) -> CallResults:
        """Make at least one call. Only an outage or a record that fails alone is returned as an error."""
        job = self._job
        deadline = monotonic() + seconds
        handled: list[Handled] = []
        start = call_bytes = total_bytes = 0

        def keep(outputs: list[Output]) -> None:
            nonlocal call_bytes
            call_bytes = sum([len(output[1] or b"") for output in outputs])
            if call_bytes > BATCH_BYTES_MAX and len(members) > 1:  # stored output could not be divided later
                raise OutputRejectedError(f"its output has {call_bytes} bytes, and the limit is {BATCH_BYTES_MAX}")
            if after_each is not None:
                after_each(outputs)

        while start < len(records):
            members, call_bytes = self._next_list(records, start), 0
            contents = contents_of(members) if len(members) > 1 else []
            outcome = super().handle([RecordList(members) if contents else members[0]], 0, db, keep)
            restore(contents)
            if (error := outcome.error) is None:
                job.list_limits.note_success(partition_of(members[0]), len(members), call_bytes)
                handled += outcome.handled
                start += len(members)
                total_bytes += call_bytes
            else:
                outcome = CallResults(handled, error, len(members))
                if not self._halve(members, outcome, error):
                    return outcome
            is_over = total_bytes >= BATCH_BYTES_MAX or job.is_stopping or monotonic() >= deadline
            if is_over or (error is None and start < len(records) and self._needs_commit and self._needs_commit()):
                break
        return CallResults(handled)

    def _halve(self, members: Sequence[Record], outcome: CallResults, error: BaseException) -> bool:
        """Note a failed call, and return whether the halves of its list follow immediately."""
        if self._is_stale():
            return False
        if is_outage(self._job.options, error):
            self._job.list_limits.note_outage(members)
            return False
        if len(members) > 1:
            self._undo(outcome)  # first, because it raises the database's own outage
        self._job.list_limits.halve(members, error)
        return len(members) > 1

    def _next_list(self, records: Sequence[Record], start: int) -> Sequence[Record]:
        """Return the consecutive records of one partition from `start` on. One that is skipped is alone."""
        topic, index = partition = partition_of(records[start])
        if retry_step_of(topic) is not None:  # the originals of its neighbors may be in other partitions
            return records[start : start + 1]
        members = records[start : start + self._job.list_limits.limit(partition)]
        letters = self._job.passes.earlier_letters
        for count, record in enumerate(members):
            if record.partition() != index or record.topic() != topic:
                return members[:count]
            is_for_others = (headers := headers_of(record)) and self._to_show(record, headers) is None
            if is_for_others or (letters and self._job.passes.has_earlier_letter(record)):
                return members[: max(count, 1)]
        return members
