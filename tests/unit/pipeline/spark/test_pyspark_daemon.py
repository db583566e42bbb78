"""Workers take the installed PySpark only where it is the one that Spark would give them."""

import sys
import venv

from exactlog.pipeline.spark.pyspark_daemon import installed_first, is_installed_for
from tests.peers import PROJECT


def test_the_archives_of_an_installed_pyspark_go_behind_it():
    archives = ["/site/pyspark/python/lib/pyspark.zip", "/site/pyspark/jars/spark-core.jar"]

    assert installed_first(["", *archives, "/job.zip", "/site"]) == ["", "/job.zip", "/site", *archives]


def test_the_archives_of_another_spark_keep_their_place():
    search_path = ["/spark/python/lib/pyspark.zip", "/other/pyspark/python/lib/pyspark.zip", "/site"]

    assert installed_first(search_path) == search_path


def test_what_only_the_driver_has_on_its_path_is_not_installed(tmp_path, monkeypatch):
    venv.create(tmp_path, symlinks=True)
    monkeypatch.setenv("PYTHONPATH", str(PROJECT / "src"))

    assert is_installed_for(sys.executable)
    assert not is_installed_for(str(tmp_path / "bin" / "python"))
    assert not is_installed_for(str(tmp_path / "nothing"))
