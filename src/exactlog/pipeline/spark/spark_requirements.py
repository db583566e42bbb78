"""Checks Spark's prerequisites before the JVM starts, so that a missing one gives a one-line error."""

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from exactlog.core.model.errors import ExactlogError, UnavailableError
from exactlog.extras import BOUNDS_BY_PACKAGE, install_hint, require_supported
from exactlog.pipeline.errors import CHECKS

JAVA_MIN: Final = 17
"""The oldest Java that Apache Spark 4 supports."""

SPARK_PINNED: Final = "4.2.0"
"""The Spark that `make` installs. It checks Java first, when there is no Spark to ask for its version."""

_JAVA_WITHOUT_SUBJECT: Final = 24
_SPARKS_THAT_NEED_SUBJECT: Final = ("4.0.", "4.1.")
"""Their Hadoop library calls `Subject.getSubject` to open a file system, which always fails from Java 24 on."""

_JAVA_WITHOUT_CLEANER: Final = 26
_SPARKS_THAT_NEED_CLEANER: Final = (*_SPARKS_THAT_NEED_SUBJECT, "4.2.")
"""They load `jdk.internal.ref.Cleaner` at startup, which Java 26 has removed."""

_JAVA_HINT: Final = f"Install JDK {JAVA_MIN}, 21 or 25, or point JAVA_HOME to one."

CLUSTER_PORT_DEFAULT: Final = 7077
CONNECT_TIMEOUT_S: Final = 5.0


class SparkMissingError(ExactlogError):
    """PySpark or a library that it needs is missing or has an unsupported version."""

    code = "spark-missing"


class JavaMissingError(ExactlogError):
    """Java is missing, or this Spark cannot run on it."""

    code = "java-missing"


class JarMissingError(ExactlogError):
    """A jar that the session should load does not exist."""

    code = "jar-missing"


def require_spark() -> None:
    """Raise `SparkMissingError` unless a supported PySpark and Arrow are installed."""
    wanted = BOUNDS_BY_PACKAGE["pyspark"].lowest
    try:
        import pyspark  # noqa: PLC0415  optional dependency
    except ImportError as error:
        raise SparkMissingError(
            f"Spark is not installed: PySpark {wanted} is needed", hint=install_hint("spark")
        ) from error
    installed = str(pyspark.__version__)
    require_version(installed)
    home = os.environ.get("SPARK_HOME")
    found = None if home is None else _version_at(Path(home))
    if found is not None and found != installed:
        raise SparkMissingError(
            f"SPARK_HOME ({home}) is Spark {found}, and PySpark is {installed}",
            hint="Unset SPARK_HOME, or point it to the same version.",
        )
    require_arrow("spark")


def require_arrow(extra: str = "arrow") -> None:
    """Raise `SparkMissingError` unless Arrow and NumPy are installed. Its hint names the extra."""
    try:
        import numpy as np  # noqa: F401, PLC0415  optional dependency
        import pyarrow as pa  # noqa: F401, PLC0415
    except ImportError as error:
        raise SparkMissingError(
            "Arrow is not installed: the pipeline needs pyarrow and numpy", hint=install_hint(extra)
        ) from error


def require_version(version: str) -> None:
    """Raise `SparkMissingError` unless this version of Spark is supported."""
    require_supported("pyspark", SparkMissingError, version=version)


def require_lakehouse() -> None:
    """Raise `SparkMissingError` unless the Delta library is installed."""
    try:
        import deltalake  # noqa: F401, PLC0415  optional dependency
    except ImportError as error:
        raise SparkMissingError(
            "the Delta library is not installed: deltalake is needed",
            hint=install_hint("spark", "lakehouse"),
        ) from error


def require_iceberg() -> None:
    """Raise `SparkMissingError` unless a supported Iceberg library is installed."""
    if find_spec("pyiceberg") is None or find_spec("sqlalchemy") is None:
        raise SparkMissingError(
            "the Iceberg library is not installed: pyiceberg and SQLAlchemy are needed",
            hint=install_hint("spark", "iceberg"),
        )
    require_supported("pyiceberg", SparkMissingError)


def require_java(spark_version: str = SPARK_PINNED) -> None:
    """Raise `JavaMissingError` unless the Java that Spark will start exists, and can run this version of Spark."""
    program = java_program()
    found = java_version(program)
    if found < JAVA_MIN:
        raise JavaMissingError(f"{program} is Java {found}; Spark needs Java {JAVA_MIN} or later", hint=_JAVA_HINT)
    if found >= _JAVA_WITHOUT_CLEANER and spark_version.startswith(_SPARKS_THAT_NEED_CLEANER):
        raise JavaMissingError(
            f"{program} is Java {found}, on which Spark {spark_version} cannot start",
            hint="Install JDK 21, or with PySpark 4.2 also 25, and point JAVA_HOME to it.",
        )
    if found >= _JAVA_WITHOUT_SUBJECT and spark_version.startswith(_SPARKS_THAT_NEED_SUBJECT):
        raise JavaMissingError(
            f"{program} is Java {found}, on which Spark {spark_version} cannot open a file",
            hint="Upgrade to PySpark 4.2, or point JAVA_HOME to JDK 17 or 21.",
        )


def java_program() -> str:
    """Find Java as Spark's scripts do, in JAVA_HOME and then on the PATH. Raises `JavaMissingError`."""
    home = os.environ.get("JAVA_HOME")
    program = shutil.which("java") if not home else shutil.which(Path(home) / "bin" / "java")
    if program is None:
        where = f"JAVA_HOME is {home}, where there is no bin/java" if home else "there is no java on the PATH"
        raise JavaMissingError(f"Spark needs Java {JAVA_MIN} or later: {where}", hint=_JAVA_HINT)
    return program


def java_version(program: str) -> int:
    """Return the major version of a Java program, such as 17, or 8 for "1.8". Raises `JavaMissingError`."""
    try:
        output = subprocess.run(  # noqa: S603  the program that Spark would start
            [program, "-version"], capture_output=True, text=True, timeout=60, check=False
        ).stderr
    except (OSError, subprocess.TimeoutExpired) as error:
        raise JavaMissingError(f"{program} cannot be run: {error}", hint=_JAVA_HINT) from error
    match = re.search(r'version "(?:1\.)?(\d+)', output)
    if match is None:
        raise JavaMissingError(f"{program} does not say which version of Java it is", hint=_JAVA_HINT)
    return int(match[1])


def require_jars(jars: Iterable[str | Path]) -> None:
    """Raise `JarMissingError` if a local jar does not exist. Spark resolves remote URLs itself."""
    CHECKS.collection("jars", jars)
    for jar in jars:
        path = str(jar).removeprefix("file://")
        if "://" not in path and not Path(path).is_file():
            raise JarMissingError(
                f"there is no jar {path}",
                hint="Correct the path, or let Spark download the connector with the setting spark.jars.packages.",
            )


def require_cluster(master: str) -> None:
    """Raise `UnavailableError` if no standalone master accepts a connection. Spark would retry for a minute."""
    if not master.startswith("spark://"):
        return
    addresses = [_address(each) for each in master.removeprefix("spark://").split(",")]
    failures = []
    for host, port in addresses:
        try:
            socket.create_connection((host, port), timeout=CONNECT_TIMEOUT_S).close()
        except OSError as error:
            failures.append(f"{host}:{port} ({error.strerror or error})")
        else:
            return
    raise UnavailableError(
        f"no Spark master answers at {', '.join(failures)}",
        hint="Start the cluster, or omit the master to run locally.",
    )


def _address(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    return (host, int(port)) if host and port.isdecimal() else (text, CLUSTER_PORT_DEFAULT)


def _version_at(home: Path) -> str | None:
    jars = sorted((home / "jars").glob("spark-core_*.jar"))
    return jars[-1].stem.rpartition("-")[2] if jars else None
