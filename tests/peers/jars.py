"""Download jars from Maven Central into `.cache/`, once each."""

import shutil
from pathlib import Path

from tests.peers.toolchain import CACHE, only_one_at_a_time, require_tools, run_tool

_PLUGIN = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0"


def jars_of_pom(name: str, pom: Path, *options: str) -> Path:
    """Return a folder with the runtime dependencies of a POM, which Maven downloads on first use.

    Args:
        name: the name of the folder in the cache.
        pom: the POM file.
        options: additional Maven options.

    Raises:
        PeerMissingError: the folder is not cached, and Java or Maven is not installed.
        RuntimeError: Maven failed.
    """
    jars = CACHE / name
    with only_one_at_a_time(name):
        if not jars.exists():
            require_tools("java", "mvn")
            unfinished = CACHE / f"{name}.unfinished"
            shutil.rmtree(unfinished, ignore_errors=True)
            scope = ("-DincludeScope=runtime", f"-DoutputDirectory={unfinished}")
            run_tool(["mvn", "-q", "-B", "-f", pom, f"{_PLUGIN}:copy-dependencies", *scope, *options])
            unfinished.rename(jars)
    return jars


def kafka_clients_jar(version: str) -> Path:
    """Return the jar of the Java client with this version.

    Raises:
        PeerMissingError: Java or Maven is not installed.
        RuntimeError: Maven failed.
    """
    jars = CACHE / "jars"
    jar = jars / f"kafka-clients-{version}.jar"
    with only_one_at_a_time("jars"):
        if not jar.exists():
            require_tools("java", "mvn")
            unfinished = jars / f".unfinished-{version}"
            shutil.rmtree(unfinished, ignore_errors=True)
            artifact = f"-Dartifact=org.apache.kafka:kafka-clients:{version}"
            run_tool(["mvn", "-q", "-B", f"{_PLUGIN}:copy", artifact, f"-DoutputDirectory={unfinished}"])
            (unfinished / jar.name).rename(jar)
            unfinished.rmdir()
    return jar
