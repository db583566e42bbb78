"""Runs several processors and relays as one service, for `exactlog run` and for the test broker.

Each worker has a thread, and all async handlers share one event loop, so they can share clients too. A worker is
stopped by cancelling its task. Its own `stop` could arrive just after its run, and would then end the next one.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, ExitStack, suppress
from contextvars import copy_context
from functools import partial

from exactlog.concurrency.handler_threads import handler_thread
from exactlog.concurrency.held_tasks import start_task, submit_task
from exactlog.core.model.errors import ConfigError
from exactlog.eos.errors import MissingInputError
from exactlog.eos.outbox.relay import Relay
from exactlog.eos.processing.calls.event_loops import own_event_loop
from exactlog.eos.processing.processor import Processor

type Worker = Processor | Relay


class Service:
    """One run of some workers. The first error stops them all, and becomes its result.

    Args:
        workers: the processors and relays.
        follow: if false, they run in rounds until one handles nothing, because one's output may be another's input.
        prepare: returns a block for each worker, which is entered before its first run and left after its last.
        create_inputs: is called in a thread if only a missing input is left. If it returns true, the rounds continue.
    """

    def __init__(
        self,
        workers: Iterable[object],
        *,
        follow: bool,
        prepare: Callable[[Worker], AbstractContextManager[object]],
        create_inputs: Callable[[Sequence[Processor]], bool] = lambda _processors: False,
    ) -> None:
        self.workers = list(dict.fromkeys(map(_checked, workers)))
        if not self.workers:
            raise ConfigError("there is no worker to run", hint="Pass a Processor or a Relay.")
        self.round_count = 0
        self._follow = follow
        self._prepare = prepare
        self._create_inputs = create_inputs
        self._is_stopping = False
        self._tasks: list[asyncio.Task[BaseException | None]] = []

    def start(self, loop: asyncio.AbstractEventLoop | None = None) -> Future[BaseException | None]:
        """Start on a running loop, or on a new one, in a thread that a blocked handler cannot make the caller join."""
        if loop is not None:
            return submit_task(self._run(), loop)
        outcome: Future[BaseException | None] = Future()

        def run() -> None:
            try:
                with own_event_loop(is_concurrent=True) as submit:
                    error = submit(self._run()).result()
            except BaseException as failure:  # noqa: BLE001  the future reports it
                error = failure
            outcome.set_result(error)

        handler_thread(partial(copy_context().run, run), name="exactlog-service").start()
        return outcome

    def stop(self) -> None:
        """Make the workers commit their batches and return. Any thread or signal handler may call it."""
        self._is_stopping = True
        for task in self._tasks:
            with suppress(RuntimeError):  # the loop is closed, so the run is over
                task.get_loop().call_soon_threadsafe(task.cancel)

    async def _run(self) -> BaseException | None:
        with ExitStack() as stack:
            for worker in self.workers:
                stack.enter_context(self._prepare(worker))
            return await (self._run_together(self.workers) if self._follow else self._run_rounds())

    async def _run_rounds(self) -> BaseException | None:
        """The relays go first, so a round in which the processors have no work leaves none for a further one."""
        relays = [each for each in self.workers if isinstance(each, Relay)]
        processors = [each for each in self.workers if isinstance(each, Processor)]
        while True:
            self.round_count += 1
            before = _call_count(processors)
            error = await self._run_together(relays) or await self._run_together(processors)
            if self._is_stopping:
                return None if isinstance(error, MissingInputError) else error
            if _call_count(processors) == before and not (
                isinstance(error, MissingInputError) and await asyncio.to_thread(self._create_inputs, processors)
            ):
                return error

    async def _run_together(self, workers: Sequence[Worker]) -> BaseException | None:
        """Return the first error. A missing input stops no other worker, and so comes last."""
        errors: list[BaseException] = []

        async def run(worker: Worker) -> None:
            try:
                if not self._is_stopping:
                    await worker.run_async(follow=self._follow)
            except asyncio.CancelledError:
                self.stop()
            except BaseException as error:  # noqa: BLE001  it is the service's result, even if it is a handler's exit
                errors.append(error)
                if not isinstance(error, MissingInputError):
                    self.stop()

        self._tasks = [start_task(run(each)) for each in workers]
        if self._tasks:
            await asyncio.wait(self._tasks)
        return min(errors, key=lambda each: isinstance(each, MissingInputError), default=None)


def _checked(worker: object) -> Worker:
    if not isinstance(worker, Processor | Relay):
        raise ConfigError(
            f"a worker must be a Processor or a Relay, not {type(worker).__name__}",
            hint="Pass each worker by itself. For an outbox, pass outbox.relay().",
        )
    return worker


def _call_count(processors: Iterable[Processor]) -> int:
    """Count calls, because the count of records leaves out a commit whose outcome was unknown."""
    return sum(each.metrics.returned.count + each.metrics.raised.count for each in processors)
