"""The public `Relay`: its arguments, its runs and its status."""

import asyncio
import logging
import os
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from typing import Any, Final

from exactlog.concurrency.forks import is_importing_main
from exactlog.concurrency.stalls import stack_of
from exactlog.concurrency.thread_pool import SerialThread
from exactlog.core.model.clock import Clock
from exactlog.core.model.errors import ConfigError
from exactlog.core.model.flags import check_flags
from exactlog.eos.blocks import uninterrupted
from exactlog.eos.outbox.job import RelayJob, RelayMetrics
from exactlog.eos.runtime.interruptions import raising_interruptions
from exactlog.eos.runtime.settings import MARK_TOPIC_PREFIX, client_settings, has_address
from exactlog.eos.runtime.sigterm import stopping_on_sigterm
from exactlog.eos.runtime.status import ProcessorStatus
from exactlog.extras import naming_missing_extra

_logger = logging.getLogger("exactlog.eos")

_MISSING_TOPIC_WAIT: Final = "topic.metadata.propagation.max.ms"


class Relay:
    """Publishes each committed row of an outbox exactly once, in its key's order. `Outbox.relay` creates it.

    Any number may run. One holds a lease, and the others stand by. It waits through outages of either side.
    """

    def __init__(
        self,
        database: object,
        config: str | Mapping[str, Any] | None,
        *,
        name: str,
        takeover_s: float,
        poll_s: float,
        clock: Clock | None = None,
    ) -> None:
        with naming_missing_extra():
            import_module("confluent_kafka")
        topic = MARK_TOPIC_PREFIX + name
        settings = client_settings(config, group=topic, name=None)
        if config is None or isinstance(config, str) or _MISSING_TOPIC_WAIT not in config:
            settings.producer[_MISSING_TOPIC_WAIT] = 1_000  # the other rows wait this long
        settings.producer["transactional.id"] = topic
        settings.producer["delivery.report.only.error"] = False  # a mark's offset is in its report
        self._has_address = has_address(config)
        self._new_job = partial(RelayJob, database, settings, name, takeover_s, poll_s, clock)
        self._reset()

    def run(self, *, follow: bool = True, accept_loss: bool = False) -> None:
        """Publish rows until `stop` is called or, in the main thread, until SIGTERM.

        Args:
            follow: if false, return once the rows that the outbox has now are published.
            accept_loss: log a `LogChangedError` and continue. It covers only the run's first comparison of the
                database with the log.

        Raises:
            LogChangedError: the database or the log was restored or replaced, or the database is a copy.
            RecordFailedError: with `follow=False`, a rejected row remains after the others are published.
            RetriableError: with `follow=False`, an outage has lasted for 30 seconds.
            FatalError: the broker rejects the login, a setting, or the use of the mark topic or the transactional id.
            StoreAccessError: a table or a privilege is missing, or row-level security can hide rows.
            ConfigError: the tables belong to an outbox of another name, or retention can delete the last mark.
        """
        check_flags(follow=follow, accept_loss=accept_loss)
        if is_importing_main():
            return
        with self._one_run(is_guest=False):
            self._run(follow=follow, accept_loss=accept_loss)

    async def run_async(self, *, follow: bool = True, accept_loss: bool = False) -> None:
        """Like `run`, but in a thread. Cancelling acts as `stop`.

        If SIGTERM has its default action, and the process still lives 10 seconds after it, the signal is raised again.
        """
        check_flags(follow=follow, accept_loss=accept_loss)
        if is_importing_main():
            return
        run = partial(self._run, follow=follow, accept_loss=accept_loss)
        with self._one_run(is_guest=True), SerialThread("exactlog-relay") as thread:
            await uninterrupted(asyncio.get_running_loop().run_in_executor(thread, run), on_cancel=self.stop)

    def stop(self) -> None:
        """Make `run` finish its batch and return. Any thread may call it, even just before `run` begins."""
        self._own_job().is_stopping = True

    def status(self) -> ProcessorStatus:
        """Return the relay's state, for a health check. `waiting_for` names an outage or the first rejected row."""
        waits = self._own_job().waits
        return ProcessorStatus(
            is_running=bool(self._running),
            waiting_for=waits.oldest(),
            error=self._error,
            stalled_s=waits.stall.stalled_s(),
        )

    @property
    def metrics(self) -> RelayMetrics:
        """Its counts and the oldest row's age. `metrics.snapshot()` returns the value of every series by name."""
        return self._own_job().metrics

    @contextmanager
    def _redirected(self, connection: Mapping[str, Any], clock: Clock | None = None) -> Iterator[None]:
        """Give the runs within a block another broker, and perhaps its clock."""
        job = self._own_job()
        if self._running:
            raise ConfigError("the relay is already running", hint="Stop it first.")
        own = job.settings, job.clock
        try:
            job.settings, job.clock = job.settings.redirected(connection), clock or job.clock
            yield
        finally:
            job.settings, job.clock = own

    def _describe_state(self) -> str:
        reason = self.status().waiting_for or "its rows to be published, or for another relay's lease"
        return f"{self._job.waits.worker} {f'waits for {reason}' if self._running else 'is not running'}"

    def _reset(self) -> None:
        self._job = self._new_job()
        self._error: BaseException | None = None
        self._running: dict[None, object] = {}
        """Has the token of the current run. Unlike a lock, it shows an interrupted caller whether it is the owner."""
        self._process_id = os.getpid()

    def _own_job(self) -> RelayJob:
        if self._process_id != os.getpid():  # a fork does not copy the thread of a run
            self._reset()
        return self._job

    def _run(self, *, follow: bool, accept_loss: bool) -> None:
        from exactlog.eos.outbox.run import RelayRun  # noqa: PLC0415  imports confluent-kafka

        waits, thread_id = self._job.waits, threading.get_ident()
        watching = waits.stall.watching(
            _logger, waits.worker, lambda: f"{waits.oldest() or 'a step'}{stack_of(thread_id)}"
        )
        with raising_interruptions(), watching:
            RelayRun(self._job, follow=follow, accept_loss=accept_loss).run()

    @contextmanager
    def _one_run(self, *, is_guest: bool) -> Iterator[None]:
        job, token = self._own_job(), object()
        try:
            if self._running.setdefault(None, token) is not token:
                raise ConfigError("the relay is already running", hint="Call outbox.relay() for each thread.")
            try:
                self._error, job.metrics.has_failed = None, False
                with stopping_on_sigterm(self.stop, is_guest=is_guest):
                    yield
            except Exception as error:
                self._error, job.metrics.has_failed = error, True
                # The exception of a background task may never be retrieved.
                _logger.error("%s has failed: %s", job.waits.worker, error, exc_info=is_guest)
                raise
            finally:
                job.waits.clear()
        finally:
            if self._running == {None: token}:  # no call precedes the release, because a signal handler could raise
                job.is_stopping = False
                self._running.clear()
