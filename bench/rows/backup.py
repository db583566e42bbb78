"""Transactions during a backup, the times of a restore and an archive, and their memory at two sizes."""

import os
import re
import shutil
import subprocess
import sys
import time
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple
from unittest.mock import patch

from bench.harness.loads import FIFTY_PRODUCERS, KIB, ONE_CLIENT, Transactions, loadgen, on
from bench.harness.rows import VALUE, Figures, Row, Run, Session, seconds_of
from bench.harness.systems import UNSYNCED, exactlog, new_broker, new_folder
from tests.backup.aged_backup import count_requests
from tests.peers import PROJECT
from tests.support.memory_bucket import memory_bucket

RECORD_BYTES = 64 * KIB
PARTITIONS = 4
INTERVAL_MS = 500
"""Twenty times as many cuts as by default, so that every short run has several."""

# Runs the command line, and then prints its own peak memory. A child's `ru_maxrss` would include this process's.
MEASURED = """
import sys
from exactlog.cli.main import main
from tests.support.memory_peak import peak_bytes
code = main(sys.argv[1:])
print("peak", peak_bytes())
sys.exit(code)
"""


class Backups(NamedTuple):
    """A data directory, its backup, and the peak memory of each command with a quarter and with all of the data."""

    data: Path
    backup: Path
    peaks_mb: Figures


def _command(*arguments: object) -> tuple[float, float]:
    return _exactlog("backup", *arguments)


def _exactlog(*arguments: object) -> tuple[float, float]:
    """Run a command, and return its duration in seconds and its peak memory in MB."""
    began = time.perf_counter()
    command = [sys.executable, "-c", MEASURED, *map(str, arguments)]
    output = subprocess.run(command, cwd=PROJECT, stdout=subprocess.PIPE, text=True, check=True).stdout
    return time.perf_counter() - began, int(re.findall(r"^peak (\d+)$", output, re.MULTILINE)[0]) / 1e6


@cache
def _backed_up_broker(session: Session) -> str:
    options = (f"--set=backup.url={new_folder() / 'backup'}", f"--set=backup.interval.ms={INTERVAL_MS}")
    return session.enter_context(new_broker(session, *options)).address


def _with_backup(load: Transactions, address: str, seconds: float) -> Figures:
    figures = load(address, seconds)
    _command("now", "-b", address)  # fails if the backup does not work, and leaves no work for the peer's turn
    return figures


def _restore(backup: Path) -> tuple[float, float]:
    copy = new_folder() / "copy"
    measured = _command("restore", backup, "--data-dir", copy)
    shutil.rmtree(copy)
    return measured


@cache
def _backups(session: Session) -> Backups:
    folder, peaks = new_folder(), {}
    quarter = session.size(256, quick=4) * KIB * KIB // RECORD_BYTES
    for size, count in (("small", quarter), ("large", 3 * quarter)):
        with new_broker(session, *UNSYNCED, data=folder / "data") as broker:
            shape = {"partitions": PARTITIONS, "size": RECORD_BYTES, "batch": 8 * RECORD_BYTES}
            loadgen("produce", broker.address, topic="large", **shape, n=count)
        peaks[f"create-{size}"] = _command("create", folder / size, "--data-dir", folder / "data")[1]
        peaks[f"restore-{size}"] = _restore(folder / size)[1]
        peaks[f"archive-{size}"] = _archive(session, folder / "data")[1]
    return Backups(folder / "data", folder / "large", peaks)


def _restoring(session: Session) -> Run:
    backup = _backups(session).backup
    return lambda _: {VALUE: _restore(backup)[0]}


def _copying(session: Session) -> Run:
    data = _backups(session).data

    def run(_seconds: float) -> Figures:
        copy = new_folder() / "copy"
        seconds = seconds_of(lambda: subprocess.run(["cp", "-R", data, copy], check=True)) + seconds_of(os.sync)
        shutil.rmtree(copy)
        return {VALUE: seconds}

    return run


def _archive(session: Session, data: Path) -> tuple[float, float]:
    """Archive all records of a copy of a data directory."""
    folder = new_folder()
    shutil.copytree(data, folder / "data")
    os.sync()
    with new_broker(session, *UNSYNCED, data=folder / "data") as broker:
        flags = ("--to", "end", "--archive", folder / "archive", "--yes", "-q", "-b", broker.address)
        measured = _exactlog("topic", "trim", "large", *flags)
    shutil.rmtree(folder)
    return measured


def _archiving(session: Session) -> Run:
    data = _backups(session).data
    return lambda _: {VALUE: _archive(session, data)[0]}


def _creating_and_verifying(session: Session) -> Run:
    data = _backups(session).data

    def run(_seconds: float) -> Figures:
        backup = new_folder() / "backup"
        os.sync()
        seconds = _command("create", backup, "--data-dir", data)[0] + _command("verify", backup)[0]
        shutil.rmtree(backup)
        return {VALUE: seconds}

    return run


def _peaks(session: Session) -> Run:
    peaks_mb = _backups(session).peaks_mb
    return lambda _: peaks_mb


@cache
def _requests(session: Session) -> Run:
    figures: dict[str, float] = {}
    others = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    for age, cuts in (("young", 600), ("old", session.size(60_000, quick=6_000))):
        with memory_bucket() as bucket, patch.dict(os.environ, others | bucket.s3.environment, clear=True):
            figures[f"startup-{age}"], figures[f"pruning-{age}"] = count_requests(bucket, new_folder() / "data", cuts)
    return lambda _: figures


def _requests_row(step: str, work: str) -> Row:
    figures = (f"{step}-old", f"{step}-young")
    name = f"backup-requests-{step}"
    return Row(
        name,
        f"{work}, 60,000 cuts",
        "requests",
        _requests,
        _requests,
        "600 cuts",
        figures,
        is_default=False,
        rounds_max=1,
    )


def _rate_row(name: str, producers: str, load: Transactions, *, is_default: bool) -> Row:
    ours, peer = on(_backed_up_broker, partial(_with_backup, load)), on(exactlog(), load)
    return Row(
        name, f"Transactions during a backup, {producers}", "txn/s", ours, peer, "No backup", is_default=is_default
    )


def _memory_row(command: str) -> Row:
    work, figures = f"Peak memory of `backup {command}`, 1 GiB", (f"{command}-large", f"{command}-small")
    return Row(
        f"backup-memory-{command}", work, "MB", _peaks, _peaks, "256 MiB", figures, is_default=False, rounds_max=1
    )


ROWS: Final = (
    _rate_row("backup-many", "50 franz-go clients", FIFTY_PRODUCERS, is_default=True),
    _rate_row("backup-one", "one producer", ONE_CLIENT, is_default=False),
    Row("backup-restore", "Restore 1 GiB from a directory", "s", _restoring, _copying, "`cp` and `sync`", rounds_max=2),
    _memory_row("create"),
    _memory_row("restore"),
    Row(
        "archive",
        "Archive and trim 1 GiB",
        "s",
        _archiving,
        _creating_and_verifying,
        "`backup create` and `backup verify`",
        rounds_max=3,
    ),
    Row(
        "archive-memory",
        "Peak memory of `topic trim --archive`, 1 GiB",
        "MB",
        _peaks,
        _peaks,
        "256 MiB",
        ("archive-large", "archive-small"),
        rounds_max=1,
        is_default=False,
    ),
    _requests_row("startup", "Startup until the first cut"),
    _requests_row("pruning", "A pruning pass"),
)
