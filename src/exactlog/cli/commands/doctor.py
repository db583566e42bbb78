"""`exactlog doctor`: checks this machine and a running broker."""

import asyncio
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from exactlog.cli.arguments.data_directory import DataDirectory
from exactlog.cli.client import broker_url, client_settings, open_client
from exactlog.cli.diagnostics.broker_checks import check_address, check_cluster
from exactlog.cli.diagnostics.findings import Finding, Verdict, fail
from exactlog.cli.diagnostics.group_checks import check_groups
from exactlog.cli.diagnostics.machine_checks import (
    check_certificates,
    check_clock,
    check_compiled,
    check_disk,
    check_open_files,
    check_packages,
    check_private_keys,
    check_python,
    check_request_path,
)
from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.formats.output import RowPrinter, cell
from exactlog.cli.settings import Command, Settings
from exactlog.client.adapters import bootstrap_addresses
from exactlog.client.wire.addresses import Address
from exactlog.core.config.listeners import ANY_ADDRESS
from exactlog.core.model.errors import ConfigError, ExactlogError
from exactlog.node.config import BrokerConfig, load_config
from exactlog.node.config_paths import with_absolute_paths

_HEADING: Final = f"{'STATE':<6}{'CHECK':<18}FINDING"
_TIMEOUT_MS: Final = 3_000


@click.command(cls=Command)
@click.option(
    "--data-dir",
    type=DataDirectory(),
    help="Data directory to check; it does not have to exist yet. Default: the one that `serve` would use.",
)
@click.option("--config", "file", type=click.Path(path_type=Path), help="The broker's configuration file.")
@click.pass_obj
def doctor(settings: Settings, /, *, data_dir: Path | None, file: Path | None) -> int:
    """Check that this machine can run a broker, and check the broker at -b if one is running.

    It reads the EXACTLOG_* variables and --config as `serve` does, for the data directory, the certificates and the
    default of -b.

    Each check reports ok, warn or fail. Warnings and failures also say why they matter and what to do. The exit code is
    7 if a check fails. To measure sync latency, a small temporary file is written in the data directory.
    """
    verdicts: list[Verdict] = []
    with RowPrinter(settings.output_of_list(), heading=_HEADING, line_of=_line) as printer:
        for finding in _findings(settings, data_dir, file):
            verdicts.append(finding.verdict)
            printer.write(_row(finding))
    return ExitCode.DAMAGE if Verdict.FAIL in verdicts else ExitCode.OK


def _findings(settings: Settings, data_dir: Path | None, file: Path | None) -> Iterator[Finding]:
    yield check_python()
    yield check_compiled()
    yield check_request_path()
    yield from check_packages()
    try:
        config = with_absolute_paths(load_config(file, environment=os.environ))
    except ConfigError as error:
        why = "`exactlog serve` does not start with these settings, unless its options complete them"
        yield fail("configuration", str(error), why=why, hint=error.hint or "Correct that setting.")
    else:
        data_dir = data_dir or config.data_dir
        _default_to_listener(settings, config)
        yield from check_certificates(config)
        yield from check_private_keys(config)
    if data_dir is not None:
        yield from check_disk(data_dir)
        yield check_clock(data_dir, now_s=time.time())
    yield check_open_files()
    yield from asyncio.run(_broker_findings(settings))


def _default_to_listener(settings: Settings, config: BrokerConfig) -> None:
    listener = config.client_listeners[0]
    if listener.port and not settings.has_bootstrap and not os.environ.get("EXACTLOG_BOOTSTRAP"):
        host = "127.0.0.1" if listener.host in ANY_ADDRESS else listener.host
        settings.bootstrap = str(Address(host, listener.port))


async def _broker_findings(settings: Settings) -> list[Finding]:
    found: list[Finding] = []
    addresses = bootstrap_addresses(broker_url(settings))
    short = client_settings(settings, default_ms=_TIMEOUT_MS)
    for address in addresses:
        found += [finding async for finding in check_address(address, short)]
    if any(finding.check == "protocol" for finding in found):
        try:
            async with open_client(settings, default_ms=_TIMEOUT_MS) as client:
                found += [finding async for finding in check_cluster(client, addresses)]
                found += [finding async for finding in check_groups(client)]
        except ExactlogError as error:
            why = "every client requests this metadata first"
            found.append(fail("cluster", str(error), why=why, hint=error.hint or "Check the broker's log."))
    return found


def _row(finding: Finding) -> dict[str, object]:
    return {
        "check": finding.check,
        "verdict": finding.verdict.value,
        "message": finding.message,
        "why": finding.why or None,
        "hint": finding.hint or None,
    }


def _line(row: object) -> str:
    assert isinstance(row, dict)
    lines = [f"{row['verdict']:<4}  {row['check']:<16}  {cell(row['message'])}"]
    lines += [f"{'':<24}{cell(row[name])}" for name in ("why", "hint") if row[name]]
    return "\n".join(lines)
