import errno
import resource
import shutil
import socket
import sys
import threading
from datetime import UTC, datetime
from importlib import metadata

import pytest

from exactlog.cli.diagnostics import machine_checks
from exactlog.cli.diagnostics.broker_checks import check_address, check_cluster
from exactlog.cli.diagnostics.findings import Verdict
from exactlog.cli.diagnostics.machine_checks import (
    check_cached_reads,
    check_clock,
    check_disk,
    check_filesystem,
    check_open_files,
    check_packages,
    check_python,
    check_space,
    check_sync,
    filesystem_of,
    nearest_directory,
)
from exactlog.client.ports import BrokerAddress, ClientSettings, ClusterDescription, LogDirectory
from exactlog.client.wire.addresses import Address
from exactlog.core.model.errors import UnavailableError, UnsupportedError
from tests.cluster.test_tls import issue

NOW_S = 1_800_000_000.0
QUICK = ClientSettings(connect_timeout_ms=60_000, request_timeout_ms=60_000)


@pytest.fixture
def free_address():
    """An address that stays reserved during the test and has no listener."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield Address(*reserved.getsockname())


@pytest.fixture
def chatty_address():
    """The address of a server that is not Kafka: it sends an HTTP error and closes each connection."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def greet():
            while True:
                try:
                    connection, _ = listener.accept()
                except OSError:
                    return
                connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                connection.close()

        thread = threading.Thread(target=greet)
        thread.start()
        yield Address(*listener.getsockname())
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()


def by_check(ran):
    return {row["check"]: row for row in ran.value}


# --- the command ----------------------------------------------------------------------------------------------


def test_healthy_machine_and_broker_give_one_row_per_check(run, tmp_path):
    ran = run("doctor", "--data-dir", tmp_path)

    found = by_check(ran)
    assert ran.code == 0
    assert {row["verdict"] for row in found.values()} <= {"ok", "warn"}
    assert {"python", "data directory", "free space", "filesystem", "fsync", "clock", "open files"} <= found.keys()
    assert "cached reads" in found
    assert "exactlog.append 2" in found["protocol"]["message"]
    assert "APIs" in found["protocol"]["message"]
    assert found["cluster"]["message"].startswith("cluster ")
    assert list(tmp_path.iterdir()) == []


def test_table_output_shows_the_failure_its_reason_and_a_hint(run, tmp_path, chatty_address):
    ran = run("-b", f"{chatty_address}", "doctor", "--data-dir", tmp_path, "-o", "table")

    assert ran.code == 7
    lines = ran.out.splitlines()
    (index,) = [index for index, line in enumerate(lines) if line.startswith("fail")]
    assert str(chatty_address) in lines[index]
    assert "in use" in lines[index + 1]
    assert "--port" in lines[index + 2]


def test_exit_code_is_7_only_if_a_check_fails(run, tmp_path, free_address):
    file = tmp_path / "file"
    file.write_text("")

    assert run("-b", f"{free_address}", "doctor", "--data-dir", tmp_path).code == 0
    ran = run("-b", "no.such.host.invalid:1", "doctor", "--data-dir", tmp_path)
    assert (ran.code, by_check(ran)["port"]["verdict"]) == (7, "fail")
    assert ran.err == ""


def test_invalid_address_is_a_usage_error(run, tmp_path):
    assert run("-b", "::::", "doctor", "--data-dir", tmp_path).code == 2


# --- the machine ----------------------------------------------------------------------------------------------


def test_python_check_fails_for_an_old_interpreter(monkeypatch):
    assert check_python().verdict is Verdict.OK
    monkeypatch.setattr(sys, "version_info", (3, 13, 9, "final", 0))
    assert check_python().verdict is Verdict.FAIL


def test_missing_packages_name_their_install_command_without_a_warning(monkeypatch):
    def nothing(package):
        raise metadata.PackageNotFoundError(package)

    monkeypatch.setattr(metadata, "version", nothing)

    found = list(check_packages())

    assert [finding.verdict for finding in found] == [Verdict.OK, Verdict.OK]
    assert "exactlog[kafka]" in found[0].message
    assert "exactlog[speed]" in found[1].message


def test_missing_data_directory_is_checked_at_its_nearest_existing_parent(tmp_path):
    first, *_ = check_disk(tmp_path / "a" / "b")

    assert nearest_directory(tmp_path / "a" / "b") == tmp_path
    assert first.verdict is Verdict.OK
    assert str(tmp_path) in first.message.replace(str(tmp_path / "a" / "b"), "")


def test_unwritable_data_directory_fails(monkeypatch, tmp_path):
    def reject(directory):
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr(machine_checks, "measure_sync", reject)

    (finding,) = check_disk(tmp_path)

    assert (finding.verdict, finding.check) == (Verdict.FAIL, "data directory")
    assert "Permission denied" in finding.message


@pytest.mark.parametrize(
    ("free", "verdict"), [(10 * 1024**3, Verdict.OK), (1024**3, Verdict.WARN), (1024**2, Verdict.FAIL)]
)
def test_space_check_warns_when_low_and_fails_when_nearly_full(monkeypatch, tmp_path, free, verdict):
    monkeypatch.setattr(shutil, "disk_usage", lambda place: shutil._ntuple_diskusage(free * 2, free, free))

    assert check_space(tmp_path).verdict is verdict


@pytest.mark.parametrize(
    ("kind", "verdict"),
    [
        ("ext4", Verdict.OK),
        ("tmpfs", Verdict.WARN),
        ("nfs4", Verdict.WARN),
        ("fuse.sshfs", Verdict.WARN),
        (None, Verdict.OK),
    ],
)
def test_filesystem_without_durability_guarantees_gives_a_warning(monkeypatch, tmp_path, kind, verdict):
    monkeypatch.setattr(machine_checks, "filesystem_of", lambda place: kind)

    assert check_filesystem(tmp_path).verdict is verdict


@pytest.mark.parametrize(
    ("platform", "error", "verdict"),
    [
        ("linux", BlockingIOError(), "ok"),
        ("linux", OSError("not supported"), "warn"),
        ("linux", NotImplementedError("no call"), "warn"),
        ("darwin", NotImplementedError("no call"), "ok"),
    ],
)
def test_unavailable_cached_reads_are_reported(monkeypatch, tmp_path, platform, error, verdict):
    def fail(*_):
        raise error

    monkeypatch.setattr(machine_checks, "read_without_waiting", fail)
    monkeypatch.setattr("sys.platform", platform)
    finding = check_cached_reads(tmp_path)

    assert finding.verdict.value == verdict
    assert ("cannot" in finding.message) is not isinstance(error, BlockingIOError)


def test_filesystem_type_comes_from_the_innermost_mount(tmp_path):
    inner = tmp_path / "with space"
    inner.mkdir()
    mounts = tmp_path / "mountinfo"
    escaped = str(inner).replace(" ", "\\040")
    mounts.write_text(
        f"1 1 0:1 / / rw - ext4 /dev/a rw\n2 1 0:2 / {escaped} rw shared:1 - xfs /dev/b rw\n"
        f"3 1 0:3 / {tmp_path}/other rw - nfs host:/ rw\nnonsense\n"
    )

    assert filesystem_of(inner / "..", mounts) == "ext4"
    assert filesystem_of(inner, mounts) == "xfs"
    assert filesystem_of(inner, tmp_path / "missing") is None


def test_slow_fsync_gives_a_warning(tmp_path):
    assert check_sync(tmp_path, 1.0).verdict is Verdict.OK
    slow = check_sync(tmp_path, 55.5)
    assert slow.verdict is Verdict.WARN
    assert "55.50 ms" in slow.message
    assert "--flush-mode interval" in slow.hint


def test_clock_that_is_behind_is_reported(tmp_path):
    assert check_clock(tmp_path, now_s=NOW_S).verdict is Verdict.OK
    assert check_clock(tmp_path, now_s=0.0).verdict is Verdict.FAIL
    (tmp_path / "topic=t-part=0" / "_delta_log").mkdir(parents=True)
    behind = check_clock(tmp_path, now_s=machine_checks.CLOCK_START_S + 1.0)
    assert behind.verdict is Verdict.WARN
    assert "ahead" in behind.message


@pytest.mark.parametrize(
    ("hard", "verdict"), [(256, Verdict.WARN), (1024, Verdict.OK), (resource.RLIM_INFINITY, Verdict.OK)]
)
def test_open_files_check_warns_only_if_the_hard_limit_is_low(monkeypatch, hard, verdict):
    monkeypatch.setattr(resource, "getrlimit", lambda which: (256, hard))

    assert check_open_files().verdict is verdict


# --- the broker -----------------------------------------------------------------------------------------------


async def test_free_port_passes_and_suggests_serve(free_address):
    (finding,) = [finding async for finding in check_address(free_address, QUICK)]

    assert (finding.check, finding.verdict) == ("port", Verdict.OK)
    assert f"exactlog serve --port {free_address.port}" in finding.message


class DescribedClient:
    """A fake client that returns the given cluster description."""

    def __init__(self, *, brokers=(), directories=()):
        self._brokers, self._directories = brokers, directories

    async def describe_cluster(self):
        return ClusterDescription("c", 1, self._brokers)

    async def describe_members(self):
        return "c", b""

    async def describe_log_dirs(self, *, broker_id=None):
        if isinstance(self._directories, Exception):
            raise self._directories
        return self._directories


async def test_unreachable_advertised_address_fails(free_address, chatty_address):
    brokers = tuple(BrokerAddress(number, *address) for number, address in enumerate((free_address, chatty_address)))

    found = [finding async for finding in check_cluster(DescribedClient(brokers=brokers), [])]

    assert [finding.check for finding in found] == ["cluster", "advertised"]
    assert found[1].verdict is Verdict.FAIL
    assert "broker 0" in found[1].message
    assert str(free_address) in found[1].message


async def test_broker_disks_are_checked_if_they_report_usable_space():
    directories = [LogDirectory(1, f"/{n}", 1000, usable, {}) for n, usable in enumerate((500, 10, None))]

    found = [finding async for finding in check_cluster(DescribedClient(directories=directories), [])]

    assert [finding.verdict for finding in found[1:]] == [Verdict.OK, Verdict.WARN]


async def test_broker_without_describe_log_dirs_passes():
    client = DescribedClient(directories=UnsupportedError("x does not serve DescribeLogDirs"))

    found = [finding async for finding in check_cluster(client, [])]

    assert [finding.verdict for finding in found] == [Verdict.OK] * 2


def test_cluster_check_fails_if_the_cluster_becomes_unavailable(run, tmp_path, monkeypatch):
    async def fail(client, addresses):
        raise UnavailableError("gone")
        yield

    monkeypatch.setattr("exactlog.cli.commands.doctor.check_cluster", fail)

    ran = run("doctor", "--data-dir", tmp_path)

    assert (ran.code, by_check(ran)["cluster"]["message"]) == (7, "gone")


def test_full_disk_gets_the_advice_to_free_space(monkeypatch, tmp_path):
    def fail(_directory):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(machine_checks, "measure_sync", fail)

    (finding,) = check_disk(tmp_path)

    assert finding.hint.startswith("Free some space")


def test_doctor_reads_the_variables_and_the_file_of_serve(run, exactlog_broker, tmp_path, monkeypatch):
    tls = issue(tmp_path, not_after=datetime(2020, 1, 1, tzinfo=UTC))
    (tmp_path / "broker.toml").write_text(f'[broker]\ncluster.tls.cert = "{tls.cert}"\ncluster.tls.ca = "{tls.ca}"\n')
    monkeypatch.delenv("EXACTLOG_BOOTSTRAP")
    for name, value in {"DATA_DIR": tmp_path, "PORT": exactlog_broker.port, "VERSION": "1.0"}.items():
        monkeypatch.setenv(f"EXACTLOG_{name}", str(value))

    rows = run("doctor", "--config", str(tmp_path / "broker.toml")).value

    messages = {row["check"]: row["message"] for row in rows}
    assert str(tmp_path) in messages["data directory"]
    assert exactlog_broker.bootstrap_servers in messages["port"]
    assert [row["verdict"] for row in rows if row["check"] == "certificate"] == ["fail", "ok"]


def test_doctor_reports_a_variable_that_would_stop_serve(run, monkeypatch):
    monkeypatch.setenv("EXACTLOG_FLUSH_MOD", "none")

    assert [row["check"] for row in run("doctor").value if row["verdict"] == "fail"] == ["configuration"]
