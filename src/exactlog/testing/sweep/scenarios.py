"""The faults that strike no single request: a restart, a stalled write, aborted input, and a kill after a handler.

The supervisor calls a scenario's methods. The `when` callbacks run on the broker's thread.
"""

import signal
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from exactlog.client.ports import LATEST, Client, IsolationLevel
from exactlog.core.group.share.dead_letter_format import copy_of
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.protocol.messages.fetch import FetchRequest
from exactlog.core.record.record_format import Record
from exactlog.eos.processing.calls import crash_point
from exactlog.testing.broker import Broker
from exactlog.testing.group_progress import GroupProgress
from exactlog.testing.sweep.cases import CaseFailedError
from exactlog.testing.sweep.input_gate import InputGate
from exactlog.testing.sweep.timeline import Timeline, now_s
from exactlog.testing.sweep.worker import Worker

# ruff: noqa: SLF001, ARG002  the broker's private methods are hidden from tests; a scenario needs only some arguments

STALL_S: Final = 6.0  # longer than the clients' default auto.commit.interval.ms
WITHHOLD_S_MAX: Final = 10.0
_EMPTY_FETCH_MS: Final = 50
_COMMITTED: Final = IsolationLevel.READ_COMMITTED
_FOREVER_MS: Final = 3_600_000


class Scenario:
    """Does nothing, which is right for the cases that strike a request.

    Attributes:
        missed: the reason to report if the fault never strikes.
        environment: the variables to add for the workers.
    """

    missed = ""

    def __init__(self, broker: Broker, timeline: Timeline) -> None:
        self.has_struck = False
        self.environment: dict[str, str] = {}
        self._broker = broker
        self._timeline = timeline
        self._isolation_levels: set[int] = set()  # those of the fetches of the input
        self._began_s: float | None = None

    def begin(self, stack: ExitStack, topics: Sequence[str], progress: GroupProgress) -> None:
        """Prepare the broker before the first worker starts. `stack` undoes that."""

    def holds_up(self, worker: Worker, progress: GroupProgress) -> bool:
        """Strike if that is due. Return whether the scenario keeps the worker from finishing."""
        return False

    def end(self, worker: Worker, progress: GroupProgress) -> None:
        """Finish the scenario, because the worker has ended or is about to be stopped. Raises `CaseFailedError`."""

    def _strike(self, effect: str) -> None:
        self._timeline.add_step(f"FAULT: {effect}")
        self.has_struck = True

    def _watch_fetches(self, stack: ExitStack, topics: Sequence[str]) -> None:
        def note(request: FetchRequest) -> bool:
            self._isolation_levels.add(request.isolation_level)
            self._began_s = self._began_s or now_s()
            return False

        for topic in topics:
            stack.enter_context(self._broker.faults.delay("Fetch", 0, topic=topic, when=note))


class Restart(Scenario):
    """Shows the worker one record, and kills it when it has committed that. Its successor gets the other records."""

    missed = "the worker did not commit one record of the input before the others"

    def begin(self, stack: ExitStack, topics: Sequence[str], progress: GroupProgress) -> None:
        ends = {partition: offsets.start for partition, offsets in progress.uncommitted.items()}
        self._first = self._broker._call(lambda: _first_record(self._broker._connect(), progress))
        if self._first is not None:
            ends[self._first[0]] = self._first[1].offset + 1
        gate = self._gate = InputGate(ends, is_open=self._first is None)
        self._watch_fetches(stack, topics)
        # Without this delay, the worker would repeat its empty fetches in a busy loop.
        stack.enter_context(self._broker.faults.delay("Fetch", _EMPTY_FETCH_MS, when=lambda _: not gate.is_open))
        stack.enter_context(self._broker.faults._intercepting(gate.intercept))

    def holds_up(self, worker: Worker, progress: GroupProgress) -> bool:
        if self._gate.is_open or self._began_s is None:
            return False
        # A worker may wait for a full batch or the end of its input, so the gate cannot stay closed.
        if self._has_committed(progress) or now_s() > self._began_s + WITHHOLD_S_MAX:
            self.end(worker, progress)
        return True

    def end(self, worker: Worker, progress: GroupProgress) -> None:
        is_due = not self._gate.is_open and self._began_s is not None and self._has_committed(progress)
        if is_due and progress.uncommitted:
            worker.send_signal(signal.SIGKILL)
            self._strike(f"{worker.name} has committed its first record, and is killed before it gets the others")
        self._gate.is_open = True

    def _has_committed(self, progress: GroupProgress) -> bool:
        assert self._first is not None
        partition, record = self._first
        return record.offset not in progress.uncommitted.get(partition, ())


class Stall(Scenario):
    """Leaves the worker's writes unanswered and then kills it. Auto-commit moves its offsets past their input."""

    missed = "the worker finished without Produce"

    def begin(self, stack: ExitStack, topics: Sequence[str], progress: GroupProgress) -> None:
        self._committed_total = progress.committed_total
        self._faults = stack.enter_context(ExitStack())
        # Together, these two neither execute a request nor close its connection.
        self._faults.enter_context(self._broker.faults.drop("Produce", when=self._note_write))
        self._faults.enter_context(self._broker.faults.delay("Produce", _FOREVER_MS))

    def _note_write(self, _request: object) -> bool:
        if not self.has_struck:
            self._began_s = now_s()
            self._strike(f"the broker leaves Produce unanswered for {STALL_S:g} s, and does not execute it")
        return True

    def holds_up(self, worker: Worker, progress: GroupProgress) -> bool:
        if self._began_s is None:
            return False
        if now_s() > self._began_s + STALL_S or not progress.uncommitted:
            self.end(worker, progress)
        return True

    def end(self, worker: Worker, progress: GroupProgress) -> None:
        if self._began_s is not None:
            self._began_s = None
            if progress.committed_total > self._committed_total:
                self._timeline.add_step("offsets were committed before any output was stored; is auto-commit on?")
            self._timeline.add_step(f"{worker.name} is killed")
            worker.send_signal(signal.SIGKILL)
        self._faults.close()


class AbortedInput(Scenario):
    """Appends a copy of an input record in a transaction, and aborts it."""

    missed = "the worker finished without a Fetch of its input"

    def begin(self, stack: ExitStack, topics: Sequence[str], progress: GroupProgress) -> None:
        self._watch_fetches(stack, topics)
        self._broker._call(lambda: self._append_copy(progress))

    async def _append_copy(self, progress: GroupProgress) -> None:
        first = await _first_record(self._broker._connect(), progress)
        if first is None:
            return
        (topic, index), record = first
        async with self._broker._connect() as client, client.transactional_producer("exactlog-sweep") as producer:
            await producer.init()
            await producer.begin()
            await producer.produce(topic, [copy_of(record)], partition=index)
            await producer.abort()
        self._timeline.add_step(f"FAULT: {topic}-{index} gets an aborted copy of the record at offset {record.offset}")

    def end(self, worker: Worker, progress: GroupProgress) -> None:
        self.has_struck = bool(self._isolation_levels)
        # The output cannot decide this, because a worker may be stopped before the copy, or take it for a duplicate.
        if self._isolation_levels == {IsolationLevel.READ_UNCOMMITTED}:
            raise CaseFailedError(
                f"{worker.name} reads the records of aborted transactions; set its isolation level to read_committed"
            )


class AfterHandler(Scenario):
    """Makes a `Processor` kill itself when it has handled its first batch, before it commits any row or record."""

    missed = "no Processor of the worker handled a record"

    def begin(self, stack: ExitStack, topics: Sequence[str], progress: GroupProgress) -> None:
        self._token = Path(stack.enter_context(TemporaryDirectory(prefix="exactlog-sweep-")), "token")
        self._token.mkdir()
        self.environment[crash_point.VARIABLE] = str(self._token)

    def holds_up(self, worker: Worker, progress: GroupProgress) -> bool:
        self.end(worker, progress)
        return False

    def end(self, worker: Worker, progress: GroupProgress) -> None:
        if not self.has_struck and not self._token.exists():
            worker.send_signal(signal.SIGKILL)  # the processor may have run in a child
            self._strike(f"{worker.name} is killed after its handler has returned, and before it commits")


BY_FAULT: Final[dict[str, type[Scenario]]] = {
    "restart": Restart,
    "stall": Stall,
    "aborted_input": AbortedInput,
    "after_handler": AfterHandler,
}


async def _first_record(client: Client, progress: GroupProgress) -> tuple[TopicPartition, Record] | None:
    """Return the group's next record in the partition with the largest backlog, and close the client."""
    async with client:
        stable = await client.list_offsets(dict.fromkeys(progress.uncommitted, LATEST), isolation=_COMMITTED)
        for partition, offsets in sorted(progress.uncommitted.items(), key=lambda each: -len(each[1])):
            starts, ends = {partition: Offset(offsets.start)}, {partition: stable[partition].offset or Offset(0)}
            async for _, records in client.consume_lists(starts, ends=ends, isolation=_COMMITTED):
                return partition, records[0]
    return None
