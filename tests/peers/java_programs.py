"""The Java programs of the client tests, built once for each version of Apache Kafka's client."""

import hashlib
import shutil
from pathlib import Path

from tests.peers.jars import jars_of_pom
from tests.peers.java_options import QUICK_START
from tests.peers.toolchain import CACHE, only_one_at_a_time, require_tools, run_tool

SOURCES = Path(__file__).with_name("java")


def java_client_cases(kafka_version: str) -> list[str]:
    """Return the command that runs the client adapter with this version. The caller appends the broker's address.

    Raises:
        PeerMissingError: a JDK or Maven is not installed.
        RuntimeError: Maven failed, or the program does not compile.
    """
    return _program(SOURCES, "ClientCases", kafka_version, jars=f"kafka-clients-{kafka_version}")


def java_word_count(kafka_version: str) -> list[str]:
    """Return the command that counts words with this version of Kafka Streams. The caller appends its arguments.

    Raises:
        PeerMissingError: a JDK or Maven is not installed.
        RuntimeError: Maven failed, or the program does not compile.
    """
    return _program(SOURCES / "streams", "WordCount", kafka_version, jars=f"kafka-streams-{kafka_version}")


def java_share_worker(kafka_version: str, name: str = "ShareWorker") -> list[str]:
    """Return the command that runs a share consumer of this version. It raises what `java_client_cases` does."""
    return _program(SOURCES / "share", name, kafka_version, jars=f"kafka-clients-{kafka_version}")


def _program(folder: Path, name: str, kafka_version: str, *, jars: str) -> list[str]:
    """Compile the sources of a folder, if they have changed, and return the command that runs the class."""
    pom = next(each / "pom.xml" for each in (folder, SOURCES) if (each / "pom.xml").exists())
    needed = jars_of_pom(jars, pom, f"-Dkafka.version={kafka_version}")
    classes = CACHE / "java" / f"{name}-{kafka_version}-{_digest(folder)}"
    with only_one_at_a_time(f"java-{name}-{kafka_version}"):
        if not classes.exists():
            require_tools("javac")
            unfinished = classes.with_suffix(".building")
            shutil.rmtree(unfinished, ignore_errors=True)
            sources = sorted(folder.glob("*.java"))
            run_tool(["javac", "-Xlint:all,-classfile", "-cp", f"{needed}/*", "-d", unfinished, *sources])
            unfinished.rename(classes)
    return ["java", *QUICK_START, "-Xmx512m", "-cp", f"{classes}:{needed}/*", name]


def _digest(folder: Path) -> str:
    digest = hashlib.sha256()
    for path in sorted(folder.iterdir()):
        if path.is_file():
            digest.update(path.read_bytes())
    return digest.hexdigest()[:12]
