"""`exactlog serve`: runs a broker in the foreground."""

import asyncio
import logging
import os
import re
import signal
import warnings
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final, Protocol

import click

from exactlog import __version__, compiled
from exactlog.cli.arguments.configuration import split_setting
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.formats.output import encode_json, flush_output, write_line
from exactlog.cli.ports import shared_port_warnings
from exactlog.cli.process_memory import (
    collect_rarely,
    permanent_objects,
    release_when_idle,
    reuse_buffers,
    short_collections,
)
from exactlog.cli.settings import Command, Settings
from exactlog.concurrency.held_tasks import as_future
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.errors import ConfigError, ExactlogError
from exactlog.node.config import load_config
from exactlog.node.config_paths import with_absolute_paths
from exactlog.node.event_loop import new_event_loop
from exactlog.node.systemd import notifying_systemd

_logger = logging.getLogger(__name__)

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
KILL_AT: Final = "EXACTLOG_KILL_AT"
ANY_ADDRESS: Final = frozenset({"0.0.0.0", "::", ""})  # noqa: S104  compared, not bound
COMPILED_THROW_WARNING: Final = r"the \(type, exc, tb\) signature of throw\(\) is deprecated"
"""mypyc's code causes this warning whenever it passes an exception to something that it awaits.

With `PYTHONWARNINGS=error`, the warning would replace that exception, even a cancellation.
"""


class RunningNode(Protocol):
    """The part of `Node` that `serve` uses."""

    @property
    def host(self) -> str: ...
    @property
    def port(self) -> int: ...
    @property
    def bootstrap_servers(self) -> str: ...
    @property
    def http_url(self) -> str | None: ...
    @property
    def cluster_id(self) -> str: ...
    @property
    def node_id(self) -> int: ...

    async def start(self) -> None: ...
    async def stop(self) -> None: ...
    async def wait_stopped(self) -> None: ...
    def kill(self) -> None: ...


class CannotStartError(ExactlogError):
    """An operating system error, usually on the data directory, prevented the broker from starting."""

    code = "cannot-start"


@click.command(cls=Command)
@click.option("--data-dir", type=click.Path(path_type=Path), help="Data directory. Default: ./exactlog-data.")
@click.option("--restore-if-missing", is_flag=True, help="Restore an empty data directory from backup.url first.")
@click.option("--in-memory", is_flag=True, help="Keep all data in memory; it is lost on exit.")
@click.option("--host", help="Address to listen on. Default: 127.0.0.1.")
@click.option("--port", type=int, help="Port to listen on; 0 picks a free one. Default: 9092.")
@click.option("--http-port", type=int, help="Serve the HTTP API, metrics and console on this port; 0 picks a free one.")
@click.option(
    "--http-host",
    help="Address for HTTP. Default: 127.0.0.1. Any other network requires users, http.token or http.allowed.hosts.",
)
@click.option("--advertised", metavar="HOST:PORT", help="Address that the broker advertises to clients.")
@click.option("--node-id", type=int, help="Broker id. Default: 1.")
@click.option(
    "--config",
    "file",
    type=click.Path(path_type=Path),
    help="A TOML file with a [broker] table, or Kafka's server.properties.",
)
@click.option("--set", "assignments", metavar="KEY=VALUE", multiple=True, help="Set a configuration key. Repeatable.")
@click.option(
    "--flush-mode",
    metavar="commit|interval|none",
    help="When to sync to disk: before each acknowledgement (default), periodically, or never.",
)
@click.option(
    "--print-ready", type=click.Choice(["json"]), help="Print a JSON line on standard output when the broker is ready."
)
@click.pass_obj
def serve(
    settings: Settings,
    /,
    *,
    data_dir: Path | None,
    restore_if_missing: bool,
    in_memory: bool,
    file: Path | None,
    assignments: tuple[str, ...],
    print_ready: str | None,
    **flags: object,
) -> int:
    """Run a broker. SIGTERM or Ctrl-C shuts it down gracefully; a second signal stops it immediately.

    SIGHUP is ignored. Options override EXACTLOG_* environment variables, which override --config and the defaults.

    For crash tests, EXACTLOG_KILL_AT=POINT[:N] kills the broker with SIGKILL the Nth time it reaches a fault point.
    """
    settings.is_broker = True
    reject_client_properties(settings)
    if data_dir is not None and in_memory:
        raise InvalidUsageError("--data-dir and --in-memory cannot be used together", hint="Use only one of them.")
    overrides = [(name.replace("_", "."), str(value)) for name, value in flags.items() if value is not None]
    if in_memory:
        overrides.append(("in.memory", "true"))
    if data_dir is not None:
        overrides += [("data.dir", str(data_dir)), ("in.memory", "false")]
    overrides += [split_setting(assignment) for assignment in assignments]
    config = load_config(file, overrides=overrides, environment=os.environ)
    with _ignoring_hangups():
        return run_broker(
            config,
            settings,
            is_ready_printed=print_ready is not None,
            restores=restore_if_missing,
            after_announcing=_log_hangups,
        )


@contextmanager
def _ignoring_hangups() -> Iterator[None]:
    """Survive SIGHUP from the beginning of the startup. Log rotation and certificate renewal often send it."""
    previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, previous)


def _log_hangups(_: RunningNode) -> None:
    message = "SIGHUP is ignored: certificates and the audit log are reopened without it, and settings need a restart"
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, _logger.warning, message)


def reject_client_properties(settings: Settings) -> None:
    """Reject the global options that configure a client, because the user meant to configure the broker."""
    if settings.assignments:
        raise InvalidUsageError("-X sets a client property, which a broker does not use", hint="Use --set KEY=VALUE.")
    if settings.has_command_config:  # the variable may be set for the clients in the same shell
        raise InvalidUsageError(
            "--command-config sets client properties, which a broker does not use", hint="Use --config FILE."
        )


def run_broker(
    config: BrokerConfig,
    settings: Settings,
    *,
    is_ready_printed: bool = False,
    restores: bool = False,
    is_form_printed: bool = True,
    after_announcing: Callable[[RunningNode], None] = lambda _: None,
) -> ExitCode:
    """Run a broker in this process until a signal stops it. Import no storage or broker module before this call."""
    config = with_absolute_paths(config)
    compiled.prefer_broker_build()
    if compiled.is_broker_compiled():
        warnings.filterwarnings("ignore", COMPILED_THROW_WARNING, DeprecationWarning)
    with permanent_objects():
        from exactlog.node.node import Node  # noqa: PLC0415  slow to import, so load it after the options are parsed
        from exactlog.storage.fs import spare_files  # noqa: PLC0415

    if restores:
        from exactlog.backup.restore import restore_missing_directory  # noqa: PLC0415  most brokers do not need it
        from exactlog.cli.client import interrupted_by_sigterm  # noqa: PLC0415

        with interrupted_by_sigterm():
            restore_missing_directory(config)
    if config.data_dir is not None:
        spare_files.release_if_exhausted(config.data_dir)
    arm_kill(os.environ.get(KILL_AT, ""), settings)
    port_warnings = list(shared_port_warnings(config))  # printed later, because a failed bind has its own error

    def on_ready(node: RunningNode) -> None:
        if config.data_dir is not None:
            spare_files.keep_replenished(config.data_dir)
        collect_rarely()
        release_when_idle()
        for warning in port_warnings:
            settings.say(warning)
        announce(node, config, settings, is_ready_printed=is_ready_printed, is_form_printed=is_form_printed)
        after_announcing(node)

    reuse_buffers()
    with short_collections(), asyncio.Runner(loop_factory=new_event_loop) as runner:
        if config.cluster_etcd:
            from exactlog.cluster.node import ClusterNode  # noqa: PLC0415  a single node never loads it

            return runner.run(_serve(ClusterNode(config), on_ready))
        return runner.run(_serve(Node(config), on_ready))


def arm_kill(text: str, settings: Settings) -> None:
    """Arm the SIGKILL that `EXACTLOG_KILL_AT` requests (`POINT` or `POINT:N`). Empty text arms nothing.

    Raises:
        ConfigError: the fault point does not exist.
        InvalidUsageError: N is not a positive integer.
    """
    if not text:
        return
    from exactlog.storage import fault_points  # noqa: PLC0415  only crash tests need it

    parsed = re.fullmatch(r"([^:]*)(?::([1-9][0-9]{0,8}))?", text)
    if parsed is None:
        raise InvalidUsageError(f"{KILL_AT}={text} is not POINT or POINT:N", hint="N must be a positive integer.")
    name, count = parsed[1], int(parsed[2] or 1)
    try:
        fault_points.arm(name, lambda: os.kill(os.getpid(), signal.SIGKILL), at=count)
    except ConfigError as error:
        raise ConfigError(f"{error} (from {KILL_AT})", hint=error.hint) from error
    settings.say(f"warning: SIGKILL will end this broker at {name}:{count} ({KILL_AT})")


def announce(
    node: RunningNode, config: BrokerConfig, settings: Settings, *, is_ready_printed: bool, is_form_printed: bool = True
) -> None:
    """Print the broker's address on standard error and, if requested, the ready line on standard output."""
    store = "in memory" if config.data_dir is None else f"in {config.data_dir} (flush mode {config.flush_mode})"
    settings.say(f"exactlog {__version__} serves Kafka clients at {node.bootstrap_servers}")
    if node.http_url is not None:
        settings.say(f"the console and the HTTP API are at {node.http_url}")
    settings.say(f"records are kept {store}; cluster {node.cluster_id}, node {node.node_id}")
    if is_form_printed:
        settings.say(compiled.describe_broker_form())
    for listener in config.client_listeners:
        if listener.host in ANY_ADDRESS and listener.advertised is None:
            advice = f"advertised.listeners={listener.name}://" if config.listeners else "--advertised "
            settings.say(
                f"warning: the broker advertises {listener.host}, which other machines cannot reach; set {advice}"
                "HOST:PORT"
            )
    settings.say("Ctrl-C stops it")
    if is_ready_printed:
        write_line(ready_line(node, config))
        flush_output()


def ready_line(node: RunningNode, config: BrokerConfig) -> str:
    """Return the JSON line of `--print-ready`."""
    facts = {
        "event": "ready",
        "bootstrap_servers": node.bootstrap_servers,
        "host": node.host,
        "port": node.port,
        "pid": os.getpid(),
        "data_dir": None if config.data_dir is None else str(config.data_dir.absolute()),
        "cluster_id": node.cluster_id,
        "node_id": node.node_id,
        "version": __version__,
        "flush_mode": config.flush_mode,
    }
    if node.http_url is not None:
        facts["http_url"] = node.http_url
    return encode_json(facts)


class _ForcedStopError(Exception):
    """A second stop signal arrived."""


class StopRequests:
    """Tracks stop signals: the first requests a graceful shutdown, the second an immediate one."""

    def __init__(self) -> None:
        self._stop = asyncio.Event()
        self._forced = asyncio.Event()

    def request(self) -> None:
        """Record a stop signal."""
        (self._forced if self._stop.is_set() else self._stop).set()

    async def wait_requested(self) -> None:
        """Wait for the first stop signal."""
        await self._stop.wait()

    async def unless_forced(self, step: Coroutine[Any, Any, None]) -> None:
        """Run `step`, but cancel it and raise if a second stop signal arrives."""
        if await _first_of(step, self._forced.wait()) != 0:
            raise _ForcedStopError


async def serve_until_signalled(
    node: RunningNode, requests: StopRequests, on_ready: Callable[[RunningNode], None]
) -> ExitCode:
    """Start the node and run it until a stop signal arrives.

    Raises:
        CannotStartError: startup raised an `OSError`. Other startup errors propagate unchanged.
        NodeStoppedError: the node stopped itself. The message gives the reason.
    """
    try:
        await _start(node, requests)
        await _run(node, requests, on_ready)
    except _ForcedStopError:
        node.kill()
        return ExitCode.INTERRUPTED
    return ExitCode.OK


async def _serve(node: RunningNode, on_ready: Callable[[RunningNode], None]) -> ExitCode:
    requests = StopRequests()
    loop = asyncio.get_running_loop()
    for number in STOP_SIGNALS:
        loop.add_signal_handler(number, requests.request)
    return await serve_until_signalled(node, requests, on_ready)


async def _start(node: RunningNode, requests: StopRequests) -> None:
    try:
        await requests.unless_forced(node.start())
    except OSError as error:
        filename = f": {error.filename}" if error.filename else ""
        raise CannotStartError(
            f"the broker cannot start: {error.strerror or error}{filename}",
            hint="Check that the data directory is writable and has free space and inodes, or change --data-dir.",
        ) from error


async def _run(node: RunningNode, requests: StopRequests, on_ready: Callable[[RunningNode], None]) -> None:
    try:
        on_ready(node)
        with notifying_systemd(os.environ):
            await _first_of(node.wait_stopped(), requests.wait_requested())
    except BaseException:
        node.kill()
        raise
    await requests.unless_forced(node.stop())
    await node.wait_stopped()  # raises if a sync failed during shutdown


async def _first_of(*steps: Coroutine[Any, Any, object]) -> int:
    """Return the index of the step that finishes first, and cancel the others."""
    tasks = [as_future(step) for step in steps]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
    ended = next(index for index, task in enumerate(tasks) if task in done)
    await tasks[ended]
    return ended
