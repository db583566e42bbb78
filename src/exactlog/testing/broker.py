"""A real broker, with sockets and files, that runs in a thread of the test process."""

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Protocol, Self

from msgspec.structs import replace

from exactlog.broker.faults.response_faults import EXEMPT_CLIENT_ID
from exactlog.broker.handling.topic_creation import check_is_not_internal, config_of_new_topic, create_topic
from exactlog.broker.services import BrokerServices
from exactlog.client.adapters import connect
from exactlog.client.arguments import check_names, check_new_topic, check_number, check_pairs
from exactlog.client.ports import ACKS_LEADER, Client, ClientSettings
from exactlog.concurrency.forks import call_in_each_child
from exactlog.concurrency.host_process import blocked_loop_advice
from exactlog.concurrency.interrupts import CloseGuard
from exactlog.core.codec.json_values import is_object_class
from exactlog.core.codec.record_values import encode_value
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.definition import ConfigValue, format_config_value
from exactlog.core.model.clock import Clock
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError, ExactlogError, KafkaError
from exactlog.core.model.topic_name import reason_name_is_invalid
from exactlog.core.record.batch_builder import NewRecord
from exactlog.node.clock import SystemClock
from exactlog.node.config import load_config
from exactlog.node.config_paths import with_absolute_paths
from exactlog.node.node import Node
from exactlog.testing import group_progress, inherited_sockets, worker_runs
from exactlog.testing.broker_description import describe
from exactlog.testing.clock import MovableClock, RealClock
from exactlog.testing.due_work import finish_due_work
from exactlog.testing.faults import Faults
from exactlog.testing.loop_thread import LoopDiedError, LoopThread, StalledError
from exactlog.testing.security import Security
from exactlog.testing.temporary_folder import TemporaryFolder
from exactlog.testing.throwaway_node import Identity, ThrowawayNode
from exactlog.testing.topic_records import TopicRecord, to_bytes, wait_for_markers, wait_for_records
from exactlog.user_paths import user_path

_STOP_TIMEOUT_S = 60.0
"""Shutdown gives clients five seconds to finish. The rest of the timeout is for disk I/O."""
_KILL_TIMEOUT_S = 5.0


class HostedNode(Protocol):
    """The part of `Node` that the test broker uses."""

    @property
    def port(self) -> int: ...
    @property
    def bootstrap_servers(self) -> str: ...
    @property
    def pinned_config(self) -> BrokerConfig: ...
    @property
    def http_port(self) -> int: ...
    @property
    def http_url(self) -> str | None: ...

    async def start(self) -> None: ...
    async def stop(self) -> None: ...
    def kill(self) -> None: ...
    def run_due_timers(self) -> None: ...
    def metrics(self) -> dict[str, float]: ...
    @property
    def services(self) -> BrokerServices: ...
    @property
    def stop_reason(self) -> str | None: ...


class BrokerNotRunningError(ExactlogError):
    """The broker was not started, or was stopped or killed."""

    code = "broker-not-running"


class Broker:
    """A broker for tests, used as a context manager: `with Broker() as broker: ...`.

    The broker has its own thread and event loop, and any Kafka client can connect to `bootstrap_servers`. The methods
    block and must be called from one thread at a time. Use `AsyncBroker` in asyncio code.

    Args:
        data_dir: the data directory. The default is a temporary directory, which survives `kill` and `restart`, is
            never synced, and is deleted by `stop`.
        port: 0 picks a free port, which `restart` keeps.
        config: broker configuration, such as `{"flush.mode": "none", "segment.bytes": 1024}`. Environment variables are
            ignored, and `replication.factor.check.enable` is false by default.
        http: also serve the HTTP API and the console, at `http_url`. This needs the `http` extra.
        registry: also serve a schema registry, at `registry_url`. This implies `http`, and needs the `registry` extra.
        security: TLS and users. True is `Security()`: SASL_SSL with one user. Clients connect with `client_config`.

    Raises:
        ConfigError: a key is unknown or a value is invalid.

    Attributes:
        security: the certificates and users, or None.
        clock: the broker's clock. `clock.advance_ms(60_000)` moves it forward by a minute.
        faults: fault injection, such as `faults.fail("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER, times=1)`.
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
        self.security = Security() if security is True else security or None
        settings = {**(self.security.broker_config(port) if self.security else {}), **(config or {})}
        if http:
            settings.setdefault("http.port", 0)  # before loading, which warns about HTTP's settings only if it is on
        settings = {"schema.registry.enable": True, "http.port": 0, **settings} if registry else settings
        overrides = [(name, format_config_value(value)) for name, value in settings.items()]
        self._config = load_config(overrides=[("port", str(port)), *overrides], overrides_from="Broker(config=...)")
        self._config = with_absolute_paths(self._config)
        if "replication.factor.check.enable" not in settings:
            self._config = replace(self._config, replication_factor_check_enable=False)
        if http and not self._config.has_http:
            self._config = replace(self._config, http_port=0)
        self._http_url: str | None = None
        self._given_data_dir = None if data_dir is None else user_path(data_dir)
        self._make_node = make_node or self._make_default_node
        self._temporary: TemporaryFolder | None = None
        self._guard = CloseGuard()
        self._thread: LoopThread | None = None
        self._node: HostedNode | None = None
        self._identity: Identity | None = None
        self._predecessor: Identity | None = None
        self._port = port
        self._bootstrap_servers: str | None = None
        self.clock = MovableClock(RealClock(), look=self._run_due_timers)
        if self.security is not None:
            self.security._use_clock(self.clock)  # noqa: SLF001  not for tests
        self.faults = Faults(lambda work: self._query_node(lambda node: work(node.services)))
        self._inherited: list[object] = []
        call_in_each_child(self._leave_to_parent)

    # Lifecycle

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def start(self) -> Self:
        """Start the broker, wait until it accepts requests, and return it. Startup errors are raised."""
        if self._thread is None:
            try:
                self._guard.call(self._start)
            except BaseException:
                self._guard.close(self._release)
                raise
        return self

    def _start(self) -> None:
        config = replace(self._config, data_dir=self._data_dir(), port=self._port)
        self._thread = LoopThread("exactlog-broker", on_death=self._kill_node)
        self._node = self._thread.call(lambda: self._start_node(config))
        self._port, self._bootstrap_servers = self._node.port, self._node.bootstrap_servers
        if isinstance(self._node, Node):
            inherited_sockets.register(self._thread, self._node.pinned_config)
        if isinstance(self._node, ThrowawayNode):
            self._identity = Identity(self._node.cluster_id, self._node.services.leader_epoch)
        if config.listeners:
            self._config = replace(self._config, listeners=self._node.pinned_config.listeners)
        if config.has_http:
            self._config, self._http_url = replace(self._config, http_port=self._node.http_port), self._node.http_url

    def stop(self) -> None:
        """Shut the broker down cleanly and delete a temporary data directory. An interrupted stop kills the broker.

        Raises:
            StalledError: shutdown took more than a minute, so the broker was killed. The message has stack traces.
        """
        self._guard.close(self._stop)

    def kill(self) -> None:
        """Simulate a crash: close all connections without responding or flushing.

        Acknowledged records are as durable as the flush mode guarantees, and `restart` recovers them.
        """
        try:
            self._call(self._kill_in_loop)
        finally:
            self._guard.close(self._close_thread)

    def restart(self) -> None:
        """Start the broker on the same port and directory, stopping it first if it is running."""
        try:
            self._guard.call(self._stop_node)
        finally:
            self._guard.close(self._close_thread)
        self.start()

    def reset(self) -> None:
        """Delete all topics, groups, transactions, schemas and faults, and return the clock to real time.

        The broker then runs at the same address, even if it was killed. Its clients have to reconnect.

        Raises:
            ConfigError: the broker has a `data_dir`, which is never deleted.
        """
        if self._given_data_dir is not None:
            raise ConfigError(
                f"reset() does not delete the data directory {self._given_data_dir}",
                hint="Create the broker without data_dir, so that it uses a temporary directory.",
            )
        self.faults.clear()
        with suppress(BrokerNotRunningError, LoopDiedError):
            self.kill()
        self._guard.close(self._release)
        self.clock._rewind()  # noqa: SLF001  not for tests, because it is safe only here
        self._predecessor = self._identity
        self.start()

    # Access to the running broker

    @property
    def bootstrap_servers(self) -> str:
        """The broker's `HOST:PORT`. It does not change across `kill` and `restart`."""
        if self._bootstrap_servers is None:
            raise _not_running()
        return self._bootstrap_servers

    def client_config(self, user: str | None = None) -> dict[str, Any]:
        """Return librdkafka's properties for connecting. With `security`, the default user is the first one."""
        properties = self.security.client_config(user) if self.security else {}
        return {"bootstrap.servers": self.bootstrap_servers, **properties}

    @property
    def http_url(self) -> str:
        """The URL of the HTTP API and console, without a final slash. It does not change across restarts."""
        if not self._config.has_http:
            raise ConfigError("this broker does not serve HTTP", hint="Create it with Broker(http=True).")
        if self._http_url is None:
            raise _not_running()
        return self._http_url

    @property
    def registry_url(self) -> str:
        """The URL of the schema registry, for a client's `schema.registry.url`. It does not change across restarts."""
        if not self._config.schema_registry_enable:
            raise ConfigError("this broker has no schema registry", hint="Create it with Broker(registry=True).")
        return self.http_url

    @property
    def port(self) -> int:
        """The listening port. With `port=0`, it is 0 until the first start."""
        return self._port

    @property
    def data_dir(self) -> Path | None:
        """The data directory, or None with `in.memory` or before a temporary directory is created."""
        if self._config.data_dir is None:
            return None
        if self._given_data_dir is not None:
            return self._given_data_dir
        return None if self._temporary is None else self._temporary.path

    def create_topic(self, name: str, partitions: int = 1, config: Mapping[str, ConfigValue] | None = None) -> None:
        """Create a topic. Clients can use it as soon as this returns.

        Raises:
            KafkaError: CreateTopics failed, for example with TOPIC_ALREADY_EXISTS or INVALID_CONFIG.
        """
        configs = check_new_topic(name, partitions, config)

        async def create() -> None:
            if self._config.listeners or self._config.acl_enabled:  # a client would need credentials and ACLs
                await _create_directly(self._running_node().services, name, partitions, configs)
                return
            async with connect(f"kafka://{self.bootstrap_servers}") as client:
                await client.create_topic(name, partitions, configs)

        self._call(create)

    def configure_group(self, group_id: str, config: Mapping[str, ConfigValue]) -> None:
        """Change settings of a share group, which need not exist yet: `{"share.retry.backoff.ms": 0}`.

        Raises:
            KafkaError: INVALID_CONFIG, if a key is unknown or a value is invalid.
        """
        changes = {key: format_config_value(value) for key, value in config.items()}

        async def configure() -> None:
            async with self._connect() as client:
                await client.alter_group_configs(group_id, changes)

        self._call(configure)

    def produce(
        self,
        topic: str,
        value: object,
        *,
        key: object = None,
        headers: Mapping[str, object] | Iterable[tuple[str, object]] = (),
        partition: int | None = None,
    ) -> None:
        """Write one record and wait until it is acknowledged. A missing topic is created, and faults do not apply.

        The value, the key and the headers' values may be bytes, text, None, or anything else, which is written as JSON.
        A UUID is written as text. Without `partition`, the key selects it as in Kafka's Java client.
        """
        pairs = check_pairs("headers", headers.items() if isinstance(headers, Mapping) else headers)
        value, declared = encode_value(value) if is_object_class(type(value)) else (value, ())
        encoded_headers = (*declared, *((name, to_bytes(content)) for name, content in pairs))
        record = NewRecord(to_bytes(value), to_bytes(key), encoded_headers, self.clock.now_ms())

        async def write() -> None:
            async with self._connect() as client:
                await client.produce(topic, [record], partition=partition, acks=ACKS_LEADER)

        self._call(write)

    def records(self, topic: str, count: int = 0, *, timeout_s: float = 10) -> list[TopicRecord]:
        """Return all records that a `read_committed` consumer would get, by partition and offset.

        A missing topic has no records. Faults do not apply.

        Args:
            count: wait until there are at least this many. To check that no more follow, first call
                `wait_until_consumed`.

        Raises:
            TimeoutError: there are fewer after `timeout_s`. The message shows them.
        """
        check_number("timeout_s", timeout_s)

        async def read() -> list[TopicRecord]:
            await wait_for_markers(self._running_node().services, topic, timeout_s=timeout_s)
            async with self._connect() as client:
                return await wait_for_records(client, topic, count=count, timeout_s=timeout_s)

        __tracebackhide__ = True  # pytest then shows the test's line
        return self._wait("records", read)

    def run(self, *workers: object, timeout_s: float = 30) -> None:
        """Run some `Processor`s and `Relay`s until they have handled their input, including each other's output.

        For this call only, they use this broker's address, security and clock. It never advances the clock, so a
        delayed record waits for a later call. If a worker fails, the others stop, and its error is raised.
        If only some of a processor's input topics exist, the others are created.
        With `AsyncBroker`, async handlers run on the caller's event loop.

        Raises:
            TimeoutError: they have not finished after `timeout_s`. The message says what each one waits for.
        """
        check_number("timeout_s", timeout_s)
        service = worker_runs.service_of(workers, self.client_config(), self.clock, self._complete_inputs)
        __tracebackhide__ = True
        worker_runs.finish(service, service.start(), timeout_s=timeout_s)

    def wait_until_consumed(self, group: str, topics: str | Iterable[str], *, timeout_s: float = 30) -> None:
        """Wait until a group has committed every record of a topic, or of several, and no transaction is open.

        The output of a service that commits after it writes is then complete, so a test can check for duplicates.

        Raises:
            TimeoutError: that did not happen within `timeout_s`. The message says what remains.
        """
        check_number("timeout_s", timeout_s)
        names = list(check_names("topics", topics))

        async def wait() -> None:
            services = self._running_node().services
            await group_progress.wait_until_consumed(services, self._connect, group, names, timeout_s=timeout_s)

        __tracebackhide__ = True
        self._wait("wait_until_consumed", wait)

    def wait_for_assignment(self, group: str, members: int | None = None, *, timeout_s: float = 30) -> None:
        """Wait until a group has finished rebalancing, and its members have begun to fetch their partitions.

        Args:
            members: also wait until the group has exactly this many members.

        Raises:
            TimeoutError: that did not happen within `timeout_s`.
        """
        check_number("timeout_s", timeout_s)

        async def wait() -> None:
            services = self._running_node().services
            await group_progress.wait_for_assignment(services, self.faults, group, members=members, timeout_s=timeout_s)

        __tracebackhide__ = True
        self._wait("wait_for_assignment", wait)

    def metrics(self) -> dict[str, float]:
        """Return the broker's metrics, keyed in Prometheus style: `name{label="value"}`."""
        return self._query_node(lambda node: node.metrics())

    def describe(self) -> str:
        """Return a short summary of the topics and groups, for debugging a failed test."""

        async def summarize() -> str:
            return await describe(self._running_node().services)

        return self._call(summarize)

    # Internals

    def _leave_to_parent(self) -> None:
        """In a forked child, count as stopped. The parent's objects are kept, so that no finalizer closes them."""
        self._inherited += [self._thread, self._node]
        self._thread = self._node = None

    def _stop(self) -> None:
        try:
            self._stop_node()
        finally:
            self._release()

    def _release(self) -> None:
        self._close_thread()
        self._remove_temporary()

    def _stop_node(self) -> None:
        if self._node is None or self._thread is None:
            return
        try:
            self._thread.call(self._node.stop, timeout_s=_STOP_TIMEOUT_S)
            self._node = None
        except LoopDiedError:
            pass  # nothing is left to stop
        except StalledError:
            with suppress(StalledError):  # the loop may be blocked completely
                self._thread.call(self._kill_in_loop, timeout_s=_KILL_TIMEOUT_S)
            raise

    def _call[Result](self, work: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        def call() -> Result:
            if self._thread is None:
                raise _not_running()
            return self._thread.call(work)

        return self._guard.call(call)

    def _wait[Result](self, method: str, work: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        __tracebackhide__ = True
        try:
            return self._call(work)
        except TimeoutError as error:
            raise TimeoutError(f"{error}{blocked_loop_advice(f'broker.{method}')}") from None

    def _complete_inputs(self, topics: Sequence[str]) -> bool:
        """Create a processor's missing topics, because a test rarely writes to all, and return whether there were any.

        If none exists, the test has misspelled or forgotten its input, so that stays an error. So does a pattern.
        """
        names = [each for each in topics if reason_name_is_invalid(each) is None]

        async def create() -> bool:
            services = self._running_node().services
            missing = [name for name in names if services.topics.by_name(name) is None]
            if missing == names:
                return False
            for name in missing:
                await _create_directly(services, name, self._config.num_partitions, {})
            return bool(missing)

        return self._call(create)

    def _group_progress(self, group: str, topics: Sequence[str]) -> group_progress.GroupProgress:
        return self._call(lambda: group_progress.observe(self._running_node().services, group, topics))

    def _remaining_work(self, progress: group_progress.GroupProgress) -> list[str]:
        return self._call(lambda: group_progress.remaining_work(progress, self._connect))

    def _query_node[Result](self, query: Callable[[HostedNode], Result]) -> Result:
        async def run_query() -> Result:
            return query(self._running_node())

        return self._call(run_query)

    def _run_due_timers(self) -> None:
        with suppress(BrokerNotRunningError, LoopDiedError):  # a stopped broker has no timers
            self._call(self._finish_due_work)

    async def _finish_due_work(self) -> None:
        node = self._running_node()
        node.run_due_timers()
        if isinstance(node, Node):
            await finish_due_work(node)

    async def _start_node(self, config: BrokerConfig) -> HostedNode:
        node = self._make_node(config, self.clock)
        self._node = node
        await node.start()
        if (security := self.security) is not None:
            await node.services.access.change(lambda state: (security.add_users(state), None))
        return node

    def _running_node(self) -> HostedNode:
        if self._node is None:
            raise _not_running()
        if self._node.stop_reason is not None:
            raise BrokerNotRunningError(
                f"the broker shut itself down: {self._node.stop_reason}", hint="Call restart() to start it again."
            )
        return self._node

    def _kill_node(self) -> None:
        node, self._node = self._node, None
        if node is not None:
            node.kill()

    async def _kill_in_loop(self) -> None:
        self._kill_node()

    def _make_default_node(self, config: BrokerConfig, clock: Clock) -> HostedNode:
        node: Node
        if self._given_data_dir is None:
            node = ThrowawayNode(config, clock=clock, faults=self.faults, predecessor=self._predecessor)
        else:
            node = Node(config, clock=clock, faults=self.faults)
        node.client_clock = SystemClock()
        node.has_random_producer_ids = False  # a test gets the same ids in each run
        return node

    def _connect(self) -> Client:
        settings = ClientSettings(client_id=EXEMPT_CLIENT_ID, properties=self.client_config())
        return connect(f"kafka://{self._running_node().bootstrap_servers}", settings)

    def _close_thread(self) -> None:
        if self._thread is not None:
            self._thread.close(self._kill_node)  # an interrupted start or stop has left its node running
        self._thread = self._node = None

    def _data_dir(self) -> Path | None:
        if self._config.data_dir is not None and self._given_data_dir is None and self._temporary is None:
            self._temporary = TemporaryFolder("exactlog-")
        return self.data_dir

    def _remove_temporary(self) -> None:
        if self._temporary is not None:
            self._temporary.remove()
            self._temporary = None


async def _create_directly(services: BrokerServices, name: str, partitions: int, configs: Mapping[str, str]) -> None:
    check_is_not_internal(services, name)
    if partitions < 1:
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, f"A topic cannot have {partitions} partitions.")
    await create_topic(services, name, partition_count=partitions, config=config_of_new_topic(services, configs))


def _not_running() -> BrokerNotRunningError:
    return BrokerNotRunningError("the broker is not running", hint="Call start() or restart() first.")
