"""The value of the `exactlog_sweep` fixture."""

import os
from collections.abc import Iterable, Mapping, Sequence

from exactlog.testing.broker import Broker
from exactlog.testing.sweep.cases import Case
from exactlog.testing.sweep.supervisor import CaseFailedError, Supervisor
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
        self._trigger = Trigger(case, self._timeline)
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
            AssertionError: a worker hangs or keeps ending, or there is nothing to consume.
        """
        __tracebackhide__ = True
        if isinstance(command, str):
            raise TypeError(f"command must be a list of a program and its arguments, not the text {command!r}")
        supervisor = Supervisor(
            self.broker,
            Command(command, {**os.environ, **(env or {})}, cwd),
            self._trigger,
            self._timeline,
            group=group,
            topics=[topics] if isinstance(topics, str) else list(topics),
            timeout_s=timeout_s,
        )
        self._has_run = True
        try:
            with self._trigger.armed(self.broker.faults), supervisor:
                supervisor.run()
        except CaseFailedError as error:
            raise AssertionError(str(error)) from None

    def _skip_reason(self) -> str | None:
        """Return why this case has tested nothing, or None if it has."""
        if not self._has_run:
            return "the test did not call exactlog_sweep.run()"
        if self._case is None or self._trigger.has_struck:
            return None
        return f"the fault never struck: the worker finished without {self._case.request} {self._case.occurrence}"
