"""Provides Java 17 for Cassandra 5 and Spark before 4.2, which fail on Java 25. As a program, it prints JAVA_HOME."""

from pathlib import Path

from tests.peers.toolchain import CACHE, only_one_at_a_time, require_tools, run_tool


def older_java_home() -> Path:
    """Return the folder of conda-forge's JDK 17, which is installed on first use. Raises `PeerMissingError`."""
    root = CACHE / "openjdk-17"
    home = root / "lib" / "jvm"
    with only_one_at_a_time(root.name):
        if not (home / "bin" / "java").exists():
            require_tools("micromamba")
            run_tool(["micromamba", "create", "--yes", "--prefix", root, "--channel", "conda-forge", "openjdk=17"])
    return home


if __name__ == "__main__":
    print(older_java_home())
