"""A Python worker imports the installed PySpark if it has the version of Spark's archive."""

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from exactlog.pipeline.spark import worker_startup
from exactlog.pipeline.spark.worker_startup.sitecustomize import installed_first


@pytest.fixture
def archive(tmp_path):
    """The `pyspark.zip` of a Spark 4.2.0."""
    path = tmp_path / "spark/python/lib/pyspark.zip"
    path.parent.mkdir(parents=True)
    with zipfile.ZipFile(path, "w") as modules:
        modules.writestr("pyspark/__init__.py", "")
        modules.writestr("pyspark/version.py", '# License\n__version__: str = "4.2.0"\n')
    return str(path)


def install(site, version):
    (site / "pyspark").mkdir(parents=True)
    (site / "pyspark/__init__.py").touch()
    (site / "pyspark/version.py").write_text(f'__version__: str = "{version}"\n')
    return str(site)


def test_archives_move_last_when_the_same_version_is_installed(tmp_path, archive):
    site, jar = install(tmp_path / "site", "4.2.0"), str(tmp_path / "spark/jars/spark-core.jar")

    assert installed_first([archive, jar, "/job.zip", site]) == ["/job.zip", site, archive, jar]


def test_archives_stay_first_when_another_version_or_none_is_installed(tmp_path, archive):
    site = install(tmp_path / "site", "4.3.0")

    assert installed_first([archive, site]) == [archive, site]
    assert installed_first([archive, "/job.zip"]) == [archive, "/job.zip"]


def test_worker_imports_the_installed_package_and_runs_the_users_sitecustomize(tmp_path, archive):
    site = install(tmp_path / "site", "4.2.0")
    Path(site, "sitecustomize.py").write_text("print('customized')")
    search_path = os.pathsep.join([archive, str(Path(worker_startup.__file__).parent), site])

    worker = subprocess.run(
        [sys.executable, "-c", "import pyspark; print(pyspark.__file__)"],
        env={**os.environ, "PYTHONPATH": search_path},
        capture_output=True,
        text=True,
        check=True,
    )

    assert (worker.stdout.splitlines(), worker.stderr) == (["customized", f"{site}/pyspark/__init__.py"], "")
