"""The pipeline's public names, and its behavior when Spark is not installed."""

import json
import subprocess
import sys

import pytest

from exactlog import pipeline

LIGHT = """
import sys
import exactlog.pipeline
import exactlog.cli.commands.pipeline
print(sorted({"pyspark", "pyarrow", "deltalake", "py4j", "numpy"} & set(sys.modules)))
"""

WITHOUT_SPARK = """
import sys
sys.modules["pyspark"] = None
from exactlog.cli.main import main
sys.exit(main(sys.argv[1:]))
"""


def test_import_does_not_load_spark():
    done = subprocess.run([sys.executable, "-c", LIGHT], capture_output=True, text=True, check=True)

    assert done.stdout == "[]\n"


@pytest.mark.parametrize("name", pipeline.__all__)
def test_public_name_is_not_shadowed_by_a_module(name):
    found = getattr(pipeline, name)

    assert callable(found)
    assert found.__name__ == name


def test_unknown_name_raises_attribute_error():
    with pytest.raises(AttributeError, match="'nosuch'"):
        pipeline.nosuch  # noqa: B018


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "command",
    [
        ["tables", "--path", "d"],
        ["export", "--path", "d", "--target", "t"],
        ["copy", "--path", "d", "--to", "h:1", "--id", "i", "--checkpoint", "c"],
    ],
    ids=["tables", "export", "copy"],
)
def test_job_without_spark_names_the_extra(command, tmp_path):
    program = [sys.executable, "-c", WITHOUT_SPARK, "pipeline", *command, "-o", "json"]
    done = subprocess.run(program, cwd=tmp_path, capture_output=True, text=True, check=False)

    fault = json.loads(done.stderr)["error"]
    assert (done.returncode, done.stdout, fault["code"]) == (1, "", "spark-missing")
    assert "exactlog[spark]" in fault["hint"]
    assert list(tmp_path.iterdir()) == []
