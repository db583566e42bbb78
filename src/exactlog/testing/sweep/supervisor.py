"""Runs the workers of one case until their group has consumed its topics.

Only one worker is active at a time. The broker's clock can therefore jump past the timeouts of a dead or frozen worker
without expelling a healthy one, and every request belongs to a known process.
"""

import signal
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from itertools import count, takewhile
from time import sleep
from typing import Final

from exactlog.core.group.retry_format import RetryStep
from exactlog.testing.broker import Broker
from exactlog.testing.group_progress import GroupProgress
from exactlog.testing.sweep.cases import CaseFailedError
from exactlog.testing.sweep.scenarios import Scenario
from exactlog.testing.sweep.timeline import Timeline, now_s
from exactlog.testing.sweep.trigger import Trigger
from exactlog.testing.sweep.worker import Command, Worker

EXITS_MAX: Final = 4
_POLL_S: Final = 0.02
_CLOCK_STEP_MS: Final = 75_000  # more than the clients' default session and transaction timeouts
_QUIET_S: Final = 0.2
_SETTLE_TIMEOUT_S: Final = 2.0
_REJOIN_TIMEOUT_S: Final = 10.0


class Supervisor(ExitStack):
    """Owns the worker processes, and kills them on exit."""

    def __init__(
        self,
        broker: Broker,
        command: Command,
        trigger: Trigger,
        timeline: Timeline,
        *,
        scenario: Scenario,
        group: str,
        topics: Sequence[str],
        timeout_s: float,
    ) -> None:
        super().__init__()
        self._broker = broker
        self._command = command
        self._trigger = trigger
        self._timeline = timeline
        self._scenario = scenario
        self._group = group
        self._topics = topics
        self._timeout_s = timeout_s
        self._deadline_s = 0.0
        self._exits = 0
        self._committed_max = 0
        self._has_had_members = False
        self._checked: GroupProgress | None = None
        self._remaining: list[str] = []

    def run(self) -> None:
        if self._is_consumed():
            raise CaseFailedError(f"group {self._group} has nothing to consume; produce the input before run()")
        self._scenario.begin(self, self._topics, self._observe())
        self._supervise(self._start("worker-1"))

    def _supervise(self, worker: Worker) -> None:
        """Restart a worker until the topics are consumed and it has ended."""
        while True:
            self._watch(worker)
            self._trigger.target = None
            progress = self._observe()  # a call of the broker's thread, so a fault that is striking now has finished
            self._scenario.end(worker, progress)
            if self._trigger.frozen is worker:
                self._take_over_from(worker)
                continue
            self._stop(worker)
            self._pass_timeouts()
            if self._is_consumed():
                return
            self._exits += 1
            if self._exits >= EXITS_MAX:
                raise self._failure(f"{worker.name} ended {self._exits} times without committing more")
            worker = self._start(worker.name)

    def _start(self, name: str) -> Worker:
        command = self._command._replace(environment={**self._command.environment, **self._scenario.environment})
        worker = self._trigger.target = Worker(name, command, self._timeline)
        self.callback(worker.close)
        return worker

    def _watch(self, worker: Worker) -> None:
        """Wait until the worker has ended, is frozen, or has finished the work."""
        self._deadline_s = now_s() + self._timeout_s
        while worker.is_running() and self._trigger.frozen is None:
            if self._scenario.holds_up(worker, self._observe()):
                self._deadline_s = now_s() + self._timeout_s
            elif self._is_consumed():
                # A worker that commits too early may still send a record, or repeat one.
                self._wait(worker, self._is_quiet, _SETTLE_TIMEOUT_S)
                if self._is_consumed():
                    return
            if now_s() > self._deadline_s:
                raise self._failure(f"{worker.name} hangs or has skipped records: no progress in {self._timeout_s:g} s")
            sleep(_POLL_S)

    def _is_quiet(self) -> bool:
        return not self._trigger.awaits_retry and now_s() > self._trigger.last_produce_s + _QUIET_S

    def _take_over_from(self, frozen: Worker) -> None:
        """Let a second worker finish the work, and then let the first continue with its outdated view."""
        self._trigger.frozen = None
        self._pass_timeouts()
        self._supervise(self._start("worker-2"))
        self._timeline.add_step(f"{frozen.name} wakes up")
        self._trigger.awaits_retry = True
        frozen.send_signal(signal.SIGCONT)
        if self._has_had_members:
            self._wait(frozen, lambda: self._observe().is_assigned, _REJOIN_TIMEOUT_S)

    def _stop(self, worker: Worker) -> None:
        if worker.is_running():
            self._timeline.add_step(f"the topics are consumed, so {worker.name} gets SIGTERM")
            worker.send_signal(signal.SIGTERM)
            self._wait(worker, lambda: False, self._timeout_s)
            if worker.is_running():
                raise self._failure(f"{worker.name} still runs {self._timeout_s:g} s after SIGTERM")
        worker.close()

    def _wait(self, worker: Worker, condition: Callable[[], bool], timeout_s: float) -> None:
        deadline_s = now_s() + timeout_s
        while worker.is_running() and not condition() and now_s() < deadline_s:
            sleep(_POLL_S)

    def _pass_timeouts(self) -> None:
        """Advance the broker's clock until the group has no members and no transaction is open."""
        deadline_s = now_s() + self._timeout_s
        advanced_ms = 0
        sleep(_POLL_S)  # the broker reads the worker's last requests
        while (progress := self._observe()).members or progress.open_transactions:
            if now_s() > deadline_s:
                raise self._failure("a client outside the sweep stays in the group, or keeps a transaction open")
            self._broker.clock.advance_ms(_CLOCK_STEP_MS)
            advanced_ms += _CLOCK_STEP_MS
        if advanced_ms:
            self._timeline.add_step(f"the broker's clock advances {advanced_ms // 1000} s, past the worker's timeouts")

    def _observe(self) -> GroupProgress:
        progress = self._broker._group_progress(self._group, self._with_retry_topics())  # noqa: SLF001  not for tests
        self._has_had_members |= bool(progress.members)
        if progress.committed_total > self._committed_max:
            self._committed_max = progress.committed_total
            self._deadline_s = now_s() + self._timeout_s
            self._exits = 0
        return progress

    def _with_retry_topics(self) -> list[str]:
        """A record that waits in a `Processor`'s retry topic is not finished, although its offset is committed."""
        topics = self._broker._running_node().services.topics  # noqa: SLF001
        names = (RetryStep(self._group, number).topic for number in count(1))
        return list(dict.fromkeys([*self._topics, *takewhile(topics.by_name, names)]))

    def _is_consumed(self) -> bool:
        if (progress := self._observe()) != self._checked:
            self._checked = progress
            self._remaining = self._broker._remaining_work(progress)  # noqa: SLF001
        return not self._remaining

    def _failure(self, problem: str) -> CaseFailedError:
        self._timeline.add_step(problem)
        unused = [] if self._has_had_members else [f"no worker has joined group {self._group}"]
        return CaseFailedError("\n  ".join([problem, *self._remaining, *unused]))
