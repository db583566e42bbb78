"""Find kcat, Chromium and nginx on the PATH, or unpack their Debian packages into `.cache/` without root."""

import os
import shutil
from collections.abc import Mapping
from pathlib import Path

from tests.peers.toolchain import CACHE, PeerMissingError, only_one_at_a_time, run_tool


def kcat() -> tuple[list[str], Mapping[str, str]]:
    """Return the kcat command and the environment to run it in. Raises the errors of `unpacked`."""
    if installed := shutil.which("kcat"):
        return [installed], dict(os.environ)
    program, environment = unpacked("kcat", "usr/bin/kcat")
    return [program], environment


def chromium() -> tuple[str, Mapping[str, str]]:
    """Return the browser that `CHROMIUM` names, or else Chromium or Chrome, and the environment to run it in."""
    if installed := os.environ.get("CHROMIUM") or shutil.which("chromium") or shutil.which("google-chrome"):
        return installed, dict(os.environ)
    return unpacked("chromium", "usr/lib/chromium/chromium")


def nginx() -> tuple[str, Mapping[str, str]]:
    """Return the nginx program and the environment to run it in."""
    if installed := shutil.which("nginx"):
        return installed, dict(os.environ)
    return unpacked("nginx", "usr/sbin/nginx")


def unpacked(package: str, program: str) -> tuple[str, Mapping[str, str]]:
    """Return the path of a program in a package, and an environment in which it finds its libraries.

    Raises:
        PeerMissingError: Debian's package tools are not available, or the package lacks the program.
        RuntimeError: Debian's package tools failed.
    """
    if shutil.which("apt-get") is None or shutil.which("dpkg-deb") is None:
        raise PeerMissingError(f"not installed: {package}")
    root = CACHE / package
    with only_one_at_a_time(package):
        if not root.exists():
            _unpack(package, root)
    if not (root / program).exists():
        raise PeerMissingError(f"not installed: {package}, and this system's package has no {program}")
    libraries = sorted({str(path.parent) for path in root.rglob("lib*.so*")})
    return str(root / program), dict(os.environ) | {"LD_LIBRARY_PATH": ":".join(libraries)}


def _unpack(package: str, root: Path) -> None:
    """Unpack a package and its missing dependencies. Private package lists leave the system's lists unchanged."""
    unfinished, apt = root.with_suffix(".unfinished"), root.with_suffix(".lists")
    for folder in (unfinished, apt):
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
    (apt / "lists" / "partial").mkdir(parents=True)
    (apt / "archives" / "partial").mkdir(parents=True)
    settings = (f"Dir::State::lists={apt}/lists", f"Dir::Cache={apt}", "APT::Sandbox::User=", "Debug::NoLocking=1")
    apt_get = ["apt-get", "-q", *(f"-o{setting}" for setting in settings)]
    run_tool([*apt_get, "update"])
    run_tool([*apt_get, "install", "--yes", "--download-only", "--reinstall", "--no-install-recommends", package])
    for archive in sorted(apt.glob("archives/*.deb")):
        run_tool(["dpkg-deb", "-x", archive, unfinished])
    shutil.rmtree(apt)
    unfinished.rename(root)
