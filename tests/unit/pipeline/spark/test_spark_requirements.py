"""Missing or unsuitable dependencies are reported before the JVM starts."""

import os
import re
import socket
import sys
from pathlib import Path

import pyspark
import pytest

from demo.ports import reserve_ports
from exactlog.core.model.errors import ConfigError, UnavailableError
from exactlog.pipeline import session
from exactlog.pipeline.spark.spark_requirements import (
    JarMissingError,
    JavaMissingError,
    SparkMissingError,
    java_program,
    java_version,
    require_cluster,
    require_jars,
    require_java,
    require_lakehouse,
    require_spark,
)


@pytest.fixture
def java_that_says(tmp_path, monkeypatch):
    """Return a function that installs a fake `java` with the given `-version` output in JAVA_HOME."""

    def install(words, *, code=0):
        program = tmp_path / "bin" / "java"
        program.parent.mkdir(exist_ok=True)
        program.write_text(f"#!/bin/sh\ncat >&2 <<'END'\n{words}\nEND\nexit {code}\n")
        program.chmod(0o755)
        monkeypatch.setenv("JAVA_HOME", str(tmp_path))
        return str(program)

    return install


@pytest.mark.parametrize(
    ("words", "release"),
    [
        ('openjdk version "17.0.15" 2025-04-15', 17),
        ('java version "1.8.0_402"', 8),
        ('openjdk version "21" 2023-09-19', 21),
        ('Picked up JAVA_TOOL_OPTIONS: -Xmx1g\nopenjdk version "25-ea" 2025-09-16', 25),
    ],
)
def test_java_version_is_parsed_from_each_format(java_that_says, words, release):
    assert java_version(java_that_says(words)) == release


def test_old_java_is_rejected(java_that_says):
    program = java_that_says('openjdk version "11.0.2" 2019-01-15')

    with pytest.raises(JavaMissingError, match=f"{program}.*Java 11.*Java 17"):
        require_java()


@pytest.mark.parametrize(("spark", "java"), [("4.0.6", 25), ("4.1.4", 24)])
def test_java_that_is_too_new_for_this_spark_is_rejected(java_that_says, monkeypatch, spark, java):
    java_that_says(f'openjdk version "{java}"')
    monkeypatch.setattr(pyspark, "__version__", spark)
    monkeypatch.setattr(pyspark.SparkContext, "_active_spark_context", None)

    with pytest.raises(JavaMissingError, match=f"Java {java}.*Spark {spark}") as raised:
        session()
    assert "JDK 17 or 21" in raised.value.hint


@pytest.mark.parametrize(("spark", "java"), [("4.2.0", 26), ("4.2.1", 27), ("4.1.4", 26)])
def test_java_without_a_class_that_this_spark_loads_is_rejected(java_that_says, spark, java):
    java_that_says(f'openjdk version "{java}"')

    with pytest.raises(JavaMissingError, match=f"Java {java}.*Spark {spark} cannot start") as raised:
        require_java(spark)
    assert "JDK 21" in raised.value.hint


@pytest.mark.parametrize(
    ("spark", "java"), [("4.3.0", 26), ("4.1.4", 21), ("4.2.0", 17), ("4.2.0", 25), ("4.10.0", 25)]
)
def test_java_that_this_spark_supports_is_accepted(java_that_says, spark, java):
    java_that_says(f'openjdk version "{java}"')

    require_java(spark)


def test_java_is_checked_for_the_pinned_spark_by_default(java_that_says):
    requirements = (Path(__file__).parents[4] / "requirements/spark.txt").read_text()
    pinned = re.search(r"\npyspark==(\S+)", requirements)[1]
    java_that_says('openjdk version "26"')

    with pytest.raises(JavaMissingError, match=f"Java 26.*Spark {pinned} cannot start"):
        require_java()


def test_program_without_a_java_version_is_rejected(java_that_says):
    program = java_that_says("what?", code=3)

    with pytest.raises(JavaMissingError, match=f"{program}.*version"):
        require_java()


def test_missing_java_is_reported(monkeypatch):
    monkeypatch.delenv("JAVA_HOME", raising=False)
    monkeypatch.setenv("PATH", "/nowhere")

    with pytest.raises(JavaMissingError, match="PATH") as raised:
        require_java()
    assert "JDK 17" in raised.value.hint


def test_java_home_takes_precedence_over_path(monkeypatch, tmp_path):
    monkeypatch.setenv("JAVA_HOME", str(tmp_path))

    with pytest.raises(JavaMissingError, match=f"JAVA_HOME.*{tmp_path}.*bin/java"):
        java_program()


def test_missing_pyspark_error_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "pyspark", None)

    with pytest.raises(SparkMissingError, match=r"not installed.*PySpark 4\.0") as raised:
        session()
    assert "exactlog[spark]" in raised.value.hint


@pytest.mark.parametrize("version", ["3.5.9", "5.0.0", "unknown"])
def test_unsupported_spark_version_is_rejected(monkeypatch, version):
    monkeypatch.setattr(pyspark, "__version__", version)

    with pytest.raises(SparkMissingError, match=f"pyspark.* {version}"):
        require_spark()


@pytest.mark.parametrize("version", ["4.0.0", "4.1.4", "4.2.0", "4.2.1", "4.3.0"])
def test_later_spark_4_version_is_accepted(monkeypatch, version):
    monkeypatch.setattr(pyspark, "__version__", version)

    require_spark()


def test_spark_home_of_another_version_is_rejected(monkeypatch, tmp_path):
    (tmp_path / "jars").mkdir()
    (tmp_path / "jars" / "spark-core_2.12-3.5.1.jar").write_bytes(b"")
    monkeypatch.setenv("SPARK_HOME", str(tmp_path))

    with pytest.raises(SparkMissingError, match=f"SPARK_HOME.*{tmp_path}.*3.5.1.*PySpark"):
        require_spark()


def test_missing_pyarrow_and_deltalake_are_reported(monkeypatch):
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(SparkMissingError, match="pyarrow"):
        require_spark()

    monkeypatch.setitem(sys.modules, "deltalake", None)
    with pytest.raises(SparkMissingError, match="deltalake") as raised:
        require_lakehouse()
    assert "lakehouse" in raised.value.hint


def test_missing_jar_is_named(tmp_path):
    jar = tmp_path / "there.jar"
    jar.write_bytes(b"")

    require_jars([jar, f"file://{jar}", "hdfs://host/far.jar"])
    with pytest.raises(JarMissingError, match="/nowhere/connector") as raised:
        require_jars([jar, "/nowhere/connector.jar"])
    assert "spark.jars.packages" in raised.value.hint


def test_unreachable_master_is_reported():
    (port,) = reserve_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        require_cluster(f"spark://127.0.0.1:{port}")
        require_cluster(f"spark://127.0.0.1:1,127.0.0.1:{port}")  # one of several masters is enough

    with pytest.raises(UnavailableError, match=f"master.*127.0.0.1:{port}"):
        require_cluster(f"spark://127.0.0.1:{port}")


def test_non_standalone_master_is_not_contacted():
    require_cluster("local[2]")
    require_cluster("yarn")


@pytest.mark.parametrize("master", ["locl[2]", "local[x]", "spark:", "localhost:7077"])
def test_malformed_master_is_rejected(master):
    with pytest.raises(ConfigError, match="Spark master"):
        session(master)


def test_spark_connect_url_is_rejected_with_a_hint():
    with pytest.raises(ConfigError, match="Spark Connect") as raised:
        session("sc://localhost")
    assert "register" in raised.value.hint


def test_jvm_was_not_started():
    from pyspark import SparkContext

    assert SparkContext._gateway is None or "PYTEST_XDIST_WORKER" in os.environ
