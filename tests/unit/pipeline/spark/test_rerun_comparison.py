"""Spark's comparison of reruns, on versions and services that the tests cannot start."""

from types import SimpleNamespace

import pytest
from pyspark.errors import AnalysisException

from exactlog.pipeline.spark.rerun_comparison import COMPARISON, compare_reruns, warn_if_uncompared


def reject(*_):
    raise AnalysisException("the setting is not available")


@pytest.mark.parametrize(
    ("version", "master", "value", "warnings"),
    [
        ("4.1.4", "yarn", "false", 1),
        ("4.2.0", "local-cluster[2,1,1024]", "false", 1),
        ("4.1.4", "yarn", "TRUE", 0),
        ("4.1.4", "local[2]", "false", 0),
        ("4.0.1", "yarn", "false", 0),
    ],
)
def test_stream_is_warned_once_and_only_where_the_setting_helps(caplog, request, *, version, master, value, warnings):
    settings = {"spark.master": master, COMPARISON: value}
    spark = SimpleNamespace(version=version, conf=SimpleNamespace(get=settings.get, set=reject))

    for _ in range(2):
        warn_if_uncompared(spark, request.node.name)
        compare_reruns(spark)

    assert [record.levelname for record in caplog.records].count("WARNING") == warnings


def test_service_that_hides_the_setting_causes_no_error_or_warning(caplog):
    warn_if_uncompared(SimpleNamespace(version="4.1.4", conf=SimpleNamespace(get=reject)), "hidden")

    assert "WARNING" not in caplog.text
