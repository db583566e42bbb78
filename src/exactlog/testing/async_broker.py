"""The asyncio wrapper of the test broker."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Mapping
from functools import partial, wraps
from pathlib import Path
from types import TracebackType
from typing import Any, Concatenate, Self

from exactlog.client.arguments import check_number
from exactlog.concurrency.cancellation import run_to_end
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.definition import ConfigValue
from exactlog.core.model.clock import Clock
from exactlog.testing import worker_runs
from exactlog.testing.broker import Broker, HostedNode
from exactlog.testing.clock import MovableClock
from exactlog.testing.faults import Faults
from exactlog.testing.security import Security
from exactlog.testing.topic_records import TopicRecord


def _awaited[**P, Result](
    method: Callable[Concatenate[Broker, P], Result],
) -> Callable[Concatenate[AsyncBroker, P], Coroutine[Any, Any, Result]]:
    """Wrap a blocking method of `Broker` as a coroutine."""

    @wraps(method)
    async def call(self: AsyncBroker, /, *args: P.args, **kwargs: P.kwargs) -> Result:
        return await self._in_a_thread(partial(method, self._broker, *args, **kwargs))

    return call


class AsyncBroker:
    """A `Broker` with awaitable methods: `async with AsyncBroker() as broker: ...`.

    The broker has its own thread and event loop, so a test can block its own loop, for example with a synchronous
    client. A call runs to completion even if the caller is cancelled.

    Attributes:
        clock: the broker's clock. Its methods are quick and are not awaited.
        faults: fault injection. Its methods are quick and are not awaited.
    """

    def __init__(
        self,
        data_dir: str | Path | None = None,
        port: int = 0,
        config: Mapping[str, ConfigValue] | None = None,
        *,
        http: bool = False,
        registry: bool = False,
        security: Security | bool = False,
        make_node: Callable[[BrokerConfig, Clock], HostedNode] | None = None,
    ) -> None:
        self._broker = Broker(
            data_dir, port, config, http=http, registry=registry, security=security, make_node=make_node
        )
        self.security = self._broker.security
        self.clock: MovableClock = self._broker.clock
        self.faults: Faults = self._broker.faults
        self._lock = asyncio.Lock()

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except asyncio.CancelledError:
            await self.stop()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    async def start(self) -> Self:
        """Start the broker, wait until it accepts requests, and return it. Startup errors are raised."""
        await self._in_a_thread(self._broker.start)
        return self

    stop = _awaited(Broker.stop)
    kill = _awaited(Broker.kill)
    restart = _awaited(Broker.restart)
    reset = _awaited(Broker.reset)
    produce = _awaited(Broker.produce)
    create_topic = _awaited(Broker.create_topic)
    configure_group = _awaited(Broker.configure_group)
    metrics = _awaited(Broker.metrics)
    describe = _awaited(Broker.describe)
    client_config = _awaited(Broker.client_config)

    # The waits take no lock, so that other calls, such as `produce`, can run meanwhile.

    async def records(self, topic: str, count: int = 0, *, timeout_s: float = 10) -> list[TopicRecord]:
        return await asyncio.to_thread(self._broker.records, topic, count, timeout_s=timeout_s)

    async def run(self, *workers: object, timeout_s: float = 30) -> None:
        check_number("timeout_s", timeout_s)
        complete = self._broker._complete_inputs  # noqa: SLF001
        service = worker_runs.service_of(workers, self._broker.client_config(), self.clock, complete)
        outcome = service.start(asyncio.get_running_loop())
        try:
            await asyncio.to_thread(worker_runs.finish, service, outcome, timeout_s=timeout_s)
        finally:
            service.stop()  # after a cancellation

    async def wait_until_consumed(self, group: str, topics: str | Iterable[str], *, timeout_s: float = 30) -> None:
        await asyncio.to_thread(self._broker.wait_until_consumed, group, topics, timeout_s=timeout_s)

    async def wait_for_assignment(self, group: str, members: int | None = None, *, timeout_s: float = 30) -> None:
        await asyncio.to_thread(self._broker.wait_for_assignment, group, members, timeout_s=timeout_s)

    records.__doc__ = Broker.records.__doc__
    run.__doc__ = Broker.run.__doc__
    wait_until_consumed.__doc__ = Broker.wait_until_consumed.__doc__
    wait_for_assignment.__doc__ = Broker.wait_for_assignment.__doc__

    @property
    def bootstrap_servers(self) -> str:
        """The broker's `HOST:PORT`. It does not change across `kill` and `restart`."""
        return self._broker.bootstrap_servers

    @property
    def registry_url(self) -> str:
        """The URL of the schema registry, for a client's `schema.registry.url`. It does not change across restarts."""
        return self._broker.registry_url

    @property
    def http_url(self) -> str:
        """The URL of the HTTP API and console, without a final slash. It does not change across restarts."""
        return self._broker.http_url

    @property
    def port(self) -> int:
        """The listening port. With `port=0`, it is 0 until the first start."""
        return self._broker.port

    @property
    def data_dir(self) -> Path | None:
        """The data directory, or None with `in.memory` or before a temporary directory is created."""
        return self._broker.data_dir

    async def _in_a_thread[Result](self, work: Callable[[], Result]) -> Result:
        async with self._lock:
            return await run_to_end(asyncio.to_thread(work))  # calls must not overlap
