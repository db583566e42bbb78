"""Spark before 4.2 was not built for Java 25. A session works around that, or says what to install."""

import os
from unittest.mock import Mock, patch

import pytest
from pyspark import SparkConf

from exactlog.pipeline.spark import spark_session


@pytest.fixture(autouse=True)
def _restored_environment():
    with patch.dict(os.environ):
        yield


@pytest.mark.parametrize(("version", "is_added"), [("4.1.4", True), ("4.2.0", False)])
def test_driver_of_spark_4_1_may_use_unsafe_memory(monkeypatch, version, is_added):
    monkeypatch.setattr("pyspark.__version__", version)
    monkeypatch.setattr("pyspark.java_gateway.launch_gateway", Mock())
    conf = SparkConf(loadDefaults=False)

    spark_session._launch(conf, {})

    assert ("--sun-misc-unsafe-memory-access=allow" in conf.get("spark.driver.extraJavaOptions")) == is_added


@pytest.mark.parametrize(("cause", "names_java"), [("getSubject is not supported", True), ("no such class", False)])
def test_failed_start_names_a_suitable_java_only_if_java_is_the_cause(monkeypatch, cause, names_java):
    monkeypatch.setattr(spark_session, "_configuration", Mock(side_effect=RuntimeError(cause)))

    with pytest.raises(spark_session.SparkStartError, match=cause) as raised:
        spark_session._start(None, "test", {"spark.log.level": "OFF"}, [])

    assert ("JDK 17 or 21" in raised.value.hint) == names_java
