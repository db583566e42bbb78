"""The value of the `exactlog_sweep` fixture."""

import os
from collections.abc import Iterable, Mapping, Sequence
from uuid import UUID

from exactlog.client.arguments import check_names
from exactlog.testing.broker import Broker
from exactlog.testing.sweep.cases import Case, CaseFailedError
from exactlog.testing.sweep.scenarios import BY_FAULT, Scenario
from exactlog.testing.sweep.supervisor import Supervisor
from exactlog.testing.sweep.timeline import Timeline
from exactlog.testing.sweep.trigger import Trigger
from exactlog.testing.sweep.worker import Command


class Sweep:
    """One case of a fault sweep. A test gets it from the `exactlog_sweep` fixture.

    Attributes:
        broker: a new, empty broker for this case.
    """

    def __init__(self, broker: Broker, case: Case | None) -> None:
        self.broker = broker
        self._case = case
        self._timeline = Timeline()
        self._trigger = Trigger(case if case and case.request else None, self._timeline, self._topic_name)
        self._scenario = BY_FAULT.get(case.fault if case else "", Scenario)(broker, self._timeline)
        self._has_run = False

    def run(
        self,
        command: Sequence[str | os.PathLike[str]],
        *,
        group: str,
        topics: Iterable[str],
        env: Mapping[str, str] | None = None,
        cwd: str | os.PathLike[str] | None = None,
        timeout_s: float = 30,
    ) -> None:
        """Run a worker with this case's fault, until the group has consumed the topics.

        A worker that ends early is restarted. On return, all workers have ended and no transaction is open.

        Args:
            command: a program and its arguments. The variable `WORKER_NAME` has a name that a restart keeps.
            env: variables to add to the environment of the test process.
            cwd: the worker's working directory.
            timeout_s: how long a worker may take to commit more, or to exit after SIGTERM.

        Raises:
            AssertionError: a worker hangs, keeps ending or reads aborted input, or there is nothing to consume.
        """
        __tracebackhide__ = True
        if isinstance(command, str):
            raise TypeError(f"command must be a list of a program and its arguments, not the text {command!r}")
        supervisor = Supervisor(
            self.broker,
            Command(command, {**os.environ, **(env or {})}, cwd),
            self._trigger,
            self._timeline,
            scenario=Scenario(self.broker, self._timeline) if self._has_run else self._scenario,
            group=group,
            topics=list(check_names("topics", topics)),
            timeout_s=timeout_s,
        )
        self._has_run = True
        try:
            with self._trigger.armed(self.broker.faults), supervisor:
                supervisor.run()
        except CaseFailedError as error:
            raise AssertionError(str(error)) from None

    def _topic_name(self, key: str | UUID) -> str:
        """Resolve a request's name or id of a topic. This runs on the broker's thread."""
        if isinstance(key, str):
            return key
        topic = self.broker._running_node().services.topics.by_id(key)  # noqa: SLF001  not for tests
        return str(key) if topic is None else topic.name

    def _skip_reason(self) -> str | None:
        """Return why this case has tested nothing, or None if it has."""
        if not self._has_run:
            return "the test did not call exactlog_sweep.run()"
        if self._case is None or self._trigger.has_struck or self._scenario.has_struck:
            return None
        missed = self._scenario.missed or f"the worker finished without {self._case.request} {self._case.occurrence}"
        return f"the fault never struck: {missed}"
