"""A second session in one JVM may name the jars that the first one has loaded."""

import pytest

from exactlog.pipeline.spark.spark_session import SessionRunningError, _require_loaded


def test_jar_is_recognized_by_its_url_and_another_is_rejected(tmp_path):
    jar = tmp_path / "my jars" / "delta.jar"

    _require_loaded(jar.as_uri(), [jar])
    with pytest.raises(SessionRunningError):
        _require_loaded(jar.as_uri(), [tmp_path / "delta.jar"])
