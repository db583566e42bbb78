"""The `doctor` checks of this machine: Python, packages, certificates, disk, clock and open-file limit."""

import errno
import math
import os
import platform
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path
from typing import Final

from exactlog import compiled
from exactlog.cli.diagnostics.findings import Finding, fail, ok, warn
from exactlog.cluster.settings import cluster_tls
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.errors import ConfigError
from exactlog.core.model.limits import OPEN_FILES_MAX
from exactlog.extras import install_hint
from exactlog.network.tls import Certificates
from exactlog.node.certificate_expiry import certificate_files
from exactlog.node.clock import SystemClock
from exactlog.node.listeners import uses_tls
from exactlog.storage.engines.commit_times_file import read_commit_times
from exactlog.storage.fs.descriptor_limit import descriptor_limits
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.nowait import read_without_waiting
from exactlog.storage.fs.sync import sync_descriptor

PYTHON_MIN: Final = (3, 14)

FREE_BYTES_MIN: Final = 256 * 1024 * 1024
FREE_BYTES_SCARCE: Final = 2 * 1024 * 1024 * 1024
SYNC_SLOW_MS: Final = 20.0
SYNC_COUNT_MAX: Final = 20
SYNC_SECONDS_MAX: Final = 0.5
SYNC_BYTES: Final = 4096

REMOTE_FILESYSTEMS: Final = frozenset({"nfs", "nfs4", "cifs", "smb3", "smbfs", "9p", "afs", "fuse.sshfs", "ceph"})
VOLATILE_FILESYSTEMS: Final = frozenset({"tmpfs", "ramfs"})
MOUNTS: Final = Path("/proc/self/mountinfo")

FILES_SPARE: Final = 512  # for sockets, the catalog and the interpreter
CLOCK_START_S: Final = 1_767_225_600  # 2026-01-01, before the first release of exactlog
AHEAD_SECONDS_MAX: Final = 5.0


def check_python() -> Finding:
    """Check that the interpreter is new enough."""
    version = platform.python_version()
    if sys.version_info[:2] < PYTHON_MIN:
        return fail(
            "python",
            f"Python {version}",
            why="exactlog needs Python 3.14 or later",
            hint="Install a newer Python and reinstall exactlog.",
        )
    return ok("python", f"{platform.python_implementation()} {version} on {platform.system()} {platform.machine()}")


def check_compiled() -> Finding:
    """Check that the record scanner runs compiled."""
    if compiled.WHY_INTERPRETED is None:
        return ok("record scanner", "it runs compiled")
    return warn(
        "record scanner",
        f"it runs interpreted, because {compiled.WHY_INTERPRETED}",
        why="the broker validates each record far more slowly",
        hint=f"Install a C compiler and Python's headers, reinstall exactlog, and unset {compiled.FORCE_INTERPRETED}.",
    )


def check_request_path() -> Finding:
    """Report the form in which `exactlog serve` runs. The interpreted form is the default, so it is no warning."""
    obstacle = compiled.broker_obstacle()
    if obstacle is None:
        return ok("request path", "`exactlog serve` runs it compiled")
    reason, hint = obstacle
    return ok("request path", f"`exactlog serve` runs it interpreted, which is slower, because {reason}. {hint}")


def check_packages() -> Iterator[Finding]:
    """Report the optional packages. The broker works without them, so a missing one is no warning."""
    without_client = f"confluent-kafka is not installed, which only applications need. {install_hint('kafka')}"
    yield _installed("confluent-kafka") or ok("confluent-kafka", without_client)
    without_uvloop = f"uvloop is not installed, which would make the broker faster. {install_hint('speed')}"
    yield _installed("uvloop") or ok("uvloop", without_uvloop)


def _installed(package: str) -> Finding | None:
    try:
        return ok(package, f"{package} {metadata.version(package)} is installed")
    except metadata.PackageNotFoundError:
        return None


def check_certificates(config: BrokerConfig) -> Iterator[Finding]:
    """Check when each configured certificate expires."""
    clock = SystemClock()
    why = "new connections need a valid certificate"
    for file in certificate_files(config):
        expiry_s = file.expiry_s(clock)
        if math.isnan(expiry_s):
            message = f"{file.path} ({file.setting}) is not a readable PEM certificate"
            yield fail("certificate", message, why=why, hint="Check the path, and run this as the broker's user.")
        elif warning := file.warning(clock):
            report = fail if expiry_s * 1000 < clock.now_ms() else warn
            yield report("certificate", warning, why=why, hint="Renew it, and replace the file. No restart is needed.")
        else:
            yield ok("certificate", f"{file.path} is valid until {time.strftime('%Y-%m-%d', time.gmtime(expiry_s))}")


def check_private_keys(config: BrokerConfig) -> Iterator[Finding]:
    """Load each certificate with its key, as a broker does. Skip a key that this user cannot read."""
    try:
        if uses_tls(config) and os.access(config.ssl_key_location or config.ssl_certificate_location, os.R_OK):
            Certificates(config, "none")
        if os.access(config.cluster_tls_key, os.R_OK):
            cluster_tls(config)
    except ConfigError as error:
        why = "a running broker cannot use this certificate, and a stopped one does not start"
        yield fail("private key", str(error), why=why, hint=error.hint)


def check_disk(data_directory: Path) -> Iterator[Finding]:
    """Check that the data directory's volume is writable, has free space, is durable and syncs quickly."""
    existing = nearest_directory(data_directory)
    where = str(data_directory) if existing == data_directory else f"{data_directory} (to be created in {existing})"
    try:
        sync_ms = measure_sync(existing)
    except OSError as error:
        hint = "Choose another directory with --data-dir, or run the broker as the directory's owner."
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            hint = "Free some space on this disk, and check its inodes (df -i) and quota. Writes then resume."
        yield fail(
            "data directory",
            f"{where}: {error.strerror or error}",
            why="the broker must be able to write there",
            hint=hint,
        )
        return
    yield ok("data directory", f"{where} is writable")
    yield check_space(existing)
    yield check_filesystem(existing)
    yield check_sync(existing, sync_ms)
    yield check_cached_reads(existing)


def check_space(existing: Path) -> Finding:
    """Check the free disk space."""
    free = shutil.disk_usage(existing).free
    message = f"{free / 1e9:.1f} GB are free in {existing}"
    why = "a broker rejects writes when its disk is full"
    hint = "Free some space, or set a retention (retention.ms or retention.bytes). By default, there is none."
    if free < FREE_BYTES_MIN:
        return fail("free space", message, why=why, hint=hint)
    inodes = os.statvfs(existing)
    if 0 <= inodes.f_favail < inodes.f_files // 10:
        message += f", but only {inodes.f_favail:,} of {inodes.f_files:,} inodes"
        return warn("free space", message, why=why, hint="Delete topics, or the small files of other programs.")
    return ok("free space", message) if free >= FREE_BYTES_SCARCE else warn("free space", message, why=why, hint=hint)


def check_filesystem(existing: Path) -> Finding:
    """Check that the file system is local and persistent."""
    kind = filesystem_of(existing)
    if kind is None:
        return ok("filesystem", f"the operating system does not report the type of {existing}")
    if kind in VOLATILE_FILESYSTEMS:
        why = "this file system is in memory, so a reboot loses all data"
        return warn("filesystem", f"{kind}", why=why, hint="Choose a directory on a disk with --data-dir.")
    if kind in REMOTE_FILESYSTEMS or kind.startswith("fuse"):
        why = "locks, hard links and syncs may be unreliable on network and FUSE file systems"
        return warn("filesystem", f"{kind}", why=why, hint="Choose a directory on a local disk with --data-dir.")
    return ok("filesystem", kind)


def check_sync(existing: Path, sync_ms: float) -> Finding:
    """Check the measured sync latency."""
    message = f"a flush of {SYNC_BYTES} bytes in {existing} takes {sync_ms:.2f} ms (median)"
    if sync_ms <= SYNC_SLOW_MS:
        return ok("fsync", message)
    return warn(
        "fsync",
        message,
        why="in flush mode commit, every acknowledgement waits for at least one sync",
        hint="Use a faster disk, or --flush-mode interval, which may lose the last second in a power cut.",
    )


def check_cached_reads(existing: Path) -> Finding:
    """Check that the broker can detect which records are in the page cache. Only Linux can, so only Linux warns."""
    with tempfile.TemporaryFile(dir=existing, buffering=0) as file:
        file.write(b"x")
        try:
            read_without_waiting(file.fileno(), memoryview(bytearray(1)), 0)
        except BlockingIOError:
            pass  # reporting a miss is what the broker needs
        except (OSError, NotImplementedError) as error:
            message = f"a read in {existing} cannot be limited to the page cache: {error}"
            why = "the broker reads each large fetch twice, which slows consumers"
            hint = "Use ext4, XFS or Btrfs, on Linux 4.14 and glibc 2.26 or later."
            warning = warn("cached reads", message, why=why, hint=hint)
            return warning if sys.platform == "linux" else ok("cached reads", f"{message}. So {why}")
    return ok("cached reads", "the broker reads cached records once, without a thread")


def check_clock(data_directory: Path, *, now_s: float) -> Finding:
    """Check that the clock is plausible and not behind the data directory's stored and modification times."""
    shown = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(now_s))
    why = "records without a timestamp get the broker's time, and retention is based on it"
    hint = "Set the clock and enable time synchronization (NTP). See 'Wrong clock' in docs/operations.md."
    if now_s < CLOCK_START_S:
        return fail("clock", f"the time is {shown}, which is before exactlog was released", why=why, hint=hint)
    newest = max((path.stat().st_mtime for path in data_directory.glob("*/_delta_log")), default=now_s)
    newest = max(newest, read_commit_times(OsFilesystem(), str(data_directory)).latest_ms / 1000)
    if newest > now_s + AHEAD_SECONDS_MAX:
        return warn(
            "clock", f"the time is {shown}; the data directory is {newest - now_s:.0f} s ahead", why=why, hint=hint
        )
    return ok("clock", f"the time is {shown}")


def check_open_files() -> Finding:
    """Check the hard limit on open files. The broker raises its soft limit by itself."""
    _, hard = descriptor_limits()
    message = "there is no limit" if hard == sys.maxsize else f"the hard limit is {hard}"
    if hard >= OPEN_FILES_MAX + FILES_SPARE:
        return ok("open files", message)
    return warn(
        "open files",
        message,
        why=f"the broker will cache fewer than {OPEN_FILES_MAX} open files and accept few connections",
        hint=f"Raise it (ulimit -Hn, or LimitNOFILE in systemd) to at least {OPEN_FILES_MAX + FILES_SPARE}.",
    )


def nearest_directory(path: Path) -> Path:
    """Return `path` if it is a directory, else its nearest existing ancestor."""
    return next(existing for existing in (path, *path.absolute().parents) if existing.is_dir())


def measure_sync(directory: Path) -> float:
    """Return the median time of a small write and its sync, in milliseconds.

    Raises:
        OSError: the directory is not writable.
    """
    took: list[float] = []
    with tempfile.NamedTemporaryFile(dir=directory, prefix=".exactlog-doctor-") as file:
        started = time.perf_counter()
        while len(took) < SYNC_COUNT_MAX and time.perf_counter() < started + SYNC_SECONDS_MAX:
            before = time.perf_counter()
            file.write(bytes(SYNC_BYTES))
            file.flush()
            sync_descriptor(file.fileno())
            took.append(time.perf_counter() - before)
    return statistics.median(took) * 1000


def filesystem_of(existing: Path, mounts: Path = MOUNTS) -> str | None:
    """Return the type of the file system that holds a directory, or None if /proc does not list it (macOS)."""
    try:
        lines = mounts.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return None
    above = {str(parent) for parent in (existing.resolve(), *existing.resolve().parents)}
    found: tuple[str, str | None] = ("", None)
    for line in lines:
        mount, separator, device = line.partition(" - ")
        fields, kind = mount.split(), device.split()
        if not separator or len(fields) < 5 or not kind:
            continue
        point = fields[4].encode().decode("unicode_escape") if "\\" in fields[4] else fields[4]
        if point in above and len(point) >= len(found[0]):  # the innermost mount wins, then the latest
            found = (point, kind[0])
    return found[1]
