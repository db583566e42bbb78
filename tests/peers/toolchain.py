"""Shared by all peers: the cache folder, its locks, and a clear error for a missing tool."""

import fcntl
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from exactlog.pipeline.spark.spark_requirements import JavaMissingError, require_java

PROJECT = Path(__file__).resolve().parents[2]
CACHE = PROJECT / ".cache"

WHERE_TO_GET = {
    "java": "a JDK, 25 or later",
    "javac": "a JDK, 25 or later",
    "mvn": "Apache Maven, 3.10 or later",
    "go": "Go, 1.27 or later",
}


class PeerMissingError(Exception):
    """A peer cannot run here. The message says what to install."""


def require_tools(*names: str) -> None:
    """Check that programs are on the PATH, and that Java is usable.

    Raises:
        PeerMissingError: a program is missing.
    """
    missing = [f"{name} ({WHERE_TO_GET.get(name, 'a program')})" for name in names if shutil.which(name) is None]
    if missing:
        raise PeerMissingError(f"not installed: {', '.join(missing)}")
    if "java" in names:
        try:
            require_java()
        except JavaMissingError as error:
            raise PeerMissingError(f"{error}. {error.hint}") from error


@contextmanager
def only_one_at_a_time(name: str) -> Iterator[None]:
    """Hold a named lock across all processes of this checkout, so that test workers never fill a cache concurrently."""
    CACHE.mkdir(exist_ok=True)
    with (CACHE / f".{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def run_tool(command: Sequence[str | Path], *, cwd: Path = PROJECT, env: Mapping[str, str] | None = None) -> str:
    """Run a build tool and return its output.

    Raises:
        RuntimeError: the tool failed. The message ends with its last output.
    """
    result = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        env=env,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    if result.returncode != 0:
        tail = "\n".join(result.stdout.splitlines()[-20:])
        raise RuntimeError(f"{Path(command[0]).name} failed ({result.returncode}) in {cwd.name}:\n{tail}")
    return result.stdout
