"""The public `Processor`: its arguments, async handlers and signals."""

import asyncio
import inspect
import re
import signal
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from contextvars import copy_context
from functools import partial
from importlib import import_module
from types import FrameType
from typing import TYPE_CHECKING, Any, Final

from exactlog.core.model.errors import ConfigError
from exactlog.core.model.flags import check_flags
from exactlog.eos.blocks import uninterrupted
from exactlog.eos.processing.batch import SENT, ProcessorTransaction
from exactlog.eos.processing.settings import Job, client_settings, selects
from exactlog.extras import naming_missing_extra

if TYPE_CHECKING:
    from confluent_kafka import Message

_NAME: Final = re.compile(r"[a-zA-Z0-9._-]{1,249}")  # Kafka's rule for topics and static members


class Processor:
    """Calls a function for each record of some topics, and commits its output exactly once.

    It works on exactlog and on Apache Kafka, and needs confluent-kafka. It continues through rebalances, broker
    restarts and commits with an unknown outcome. Run several with the same group to share the partitions.

    Args:
        config: confluent-kafka's settings, for the producer and the consumer together.
        group: the consumer group, whose offsets record the progress. A new group starts at the oldest records.
        topics: the input topics. A name that starts with `^` is a regular expression.
        handle: a plain or async function of a record and a `ProcessorTransaction`. It may be called again for the same
            record, but only one call's output is committed. Its return value is ignored.
        name: identifies this processor across restarts, so that it replaces a crashed predecessor without waiting for
            a timeout. Each running processor of a group needs its own.
        dead_letter_topic: receives a record that keeps failing. Without it, such a record stops the processor.
        retries: how often a failed record is tried again. The pause starts at 100 ms and doubles up to 3 s.
        batch_records_max: the most input records in one transaction.

    Raises:
        ConfigError: an argument is invalid, or a setting could lose or duplicate records.
    """

    def __init__(
        self,
        config: Mapping[str, Any],
        *,
        group: str,
        topics: Iterable[str],
        handle: Callable[["Message", ProcessorTransaction], object],
        name: str | None = None,
        dead_letter_topic: str | None = None,
        retries: int = 2,
        batch_records_max: int = 1_000,
    ) -> None:
        with naming_missing_extra():
            _, librdkafka = import_module("confluent_kafka").libversion()
        topics = [topics] if isinstance(topics, str) else list(topics)
        if not group or not topics:
            raise ConfigError(f"a processor needs a group and a topic, not group={group!r}, topics={topics}")
        if retries < 0 or batch_records_max < 1:
            raise ConfigError(
                f"retries must be at least 0 and batch_records_max at least 1, not {retries} and {batch_records_max}"
            )
        for argument, value in (("name", name), ("dead_letter_topic", dead_letter_topic)):
            if value is not None and not _NAME.fullmatch(value):
                raise ConfigError(
                    f"{argument}={value!r} must have 1 to 249 letters, digits, dots, dashes or underscores"
                )
        if dead_letter_topic is not None and any(selects(topic, dead_letter_topic) for topic in topics):
            raise ConfigError(
                f"the dead-letter topic {dead_letter_topic} is also an input, so a failure would never end"
            )
        _check_handler(handle)
        self._running = threading.Lock()
        self._job = Job(
            settings=client_settings(config, group=group, name=name, librdkafka=librdkafka),
            group=group,
            topics=topics,
            handle=handle,
            is_named=name is not None,
            dead_letter_topic=dead_letter_topic,
            retries=retries,
            batch_records_max=batch_records_max,
        )

    def run(self, *, follow: bool = True) -> None:
        """Process records until `stop` is called or, in the main thread, until SIGTERM.

        An async handler runs on an event loop that lasts for this call.

        Args:
            follow: if false, return once the group has committed all records that the topics have now.

        Raises:
            RecordFailedError: a record kept failing, and could not be sent to a dead-letter topic.
            FencedError: another processor with the same name has taken over.
            FatalError: the broker rejects the login, a permission or a setting, or an output topic does not exist.
            RetriableError: the broker could not be reached in the first 30 seconds.
        """
        check_flags(follow=follow)
        with self._one_run(), closing(asyncio.Runner(loop_factory=asyncio.new_event_loop)) as runner:

            def wait(result: Awaitable[object], transaction: ProcessorTransaction) -> None:
                if _has_running_loop():
                    if inspect.iscoroutine(result):
                        result.close()
                    raise _BlockedLoop
                runner.get_loop().run_until_complete(_awaited(result, transaction))

            try:
                self._run(wait, follow=follow)
            except _BlockedLoop:
                raise ConfigError(
                    "run() cannot call an async handler while it blocks an event loop",
                    hint="Use `await processor.run_async()`.",
                ) from None

    async def run_async(self, *, follow: bool = True) -> None:
        """Like `run`, but in a thread, with an async handler on the caller's event loop. Cancelling acts as `stop`."""
        check_flags(follow=follow)
        loop = asyncio.get_running_loop()

        def wait(result: Awaitable[object], transaction: ProcessorTransaction) -> None:
            asyncio.run_coroutine_threadsafe(_awaited(result, transaction), loop).result()

        with self._one_run(), ThreadPoolExecutor(1, "exactlog-processor") as thread:
            run = partial(self._run, wait, follow=follow)
            running = loop.run_in_executor(thread, copy_context().run, run)
            await uninterrupted(running, on_cancel=self.stop)

    def stop(self) -> None:
        """Make `run` commit the handled records and return. Any thread may call it, even just before `run` begins."""
        self._job.is_stopping = True

    def _run(self, wait: Callable[[Awaitable[object], ProcessorTransaction], None], *, follow: bool) -> None:
        from exactlog.eos.processing.loop import Loop  # noqa: PLC0415  imports confluent-kafka

        def finish(result: object, transaction: ProcessorTransaction) -> None:
            if result is not SENT and inspect.isawaitable(result):
                wait(result, transaction)

        Loop(self._job, finish, follow=follow).run()

    @contextmanager
    def _one_run(self) -> Iterator[None]:
        if not self._running.acquire(blocking=False):
            raise ConfigError("the processor is already running", hint="Create one Processor for each thread.")
        try:
            with _on_sigterm(self.stop):
                yield
        finally:
            self._job.is_stopping = False
            self._running.release()


class _BlockedLoop(BaseException):
    """Ends a run. It is not an `Exception`, because the loop would take that for the failure of a record."""


def _check_handler(handle: Callable[..., object]) -> None:
    """Reject a handler that would skip every record, or turn each into a dead letter."""
    hint = "Pass a function of a record and a transaction, which calls transaction.send()."
    if inspect.isgeneratorfunction(handle) or inspect.isasyncgenfunction(handle):
        raise ConfigError("the handler is a generator, so its body would never run", hint=hint)
    try:
        with suppress(ValueError):  # a compiled function may have no signature
            inspect.signature(handle, follow_wrapped=False).bind("record", "transaction")
    except TypeError as error:
        raise ConfigError(f"the handler cannot be called with two arguments: {error}", hint=hint) from None


def _has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


async def _awaited(result: Awaitable[object], transaction: ProcessorTransaction) -> None:
    """Await a handler, and then the tasks that it gave its transaction to, because they may still send.

    Other new tasks, such as those of a connection pool, may run forever.
    """
    earlier = asyncio.all_tasks()
    await result
    while senders := [task for task in asyncio.all_tasks() - earlier if _may_send(task, transaction)]:
        await asyncio.gather(*senders)


def _may_send(task: asyncio.Task[Any], transaction: ProcessorTransaction) -> bool:
    frame = getattr(task.get_coro(), "cr_frame", None)
    if frame is None or task.cancelling():
        return False
    return any(value is transaction for value in frame.f_locals.values())


@contextmanager
def _on_sigterm(stop: Callable[[], None]) -> Iterator[None]:
    """Call `stop` on SIGTERM, and then the application's own signal handler, if it has one."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    previous = signal.getsignal(signal.SIGTERM)

    def on_signal(number: int, frame: FrameType | None) -> None:
        stop()
        if callable(previous):
            previous(number, frame)

    signal.signal(signal.SIGTERM, on_signal)
    try:
        yield
    finally:
        if signal.getsignal(signal.SIGTERM) is on_signal:
            signal.signal(signal.SIGTERM, previous or signal.SIG_DFL)
