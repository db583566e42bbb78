"""A package whose private names exactlog uses must have a version that its extra allows."""

import runpy
import sys
import tomllib
from types import SimpleNamespace

import pytest
from packaging.requirements import Requirement

from exactlog.errors import ConfigError
from exactlog.extras import BOUNDS_BY_PACKAGE, install_hint, require_supported
from exactlog.pipeline.export.formats import table_format
from exactlog.pipeline.spark.spark_requirements import SparkMissingError
from exactlog.testing import Broker
from tests.architecture.tree import PACKAGE, PROJECT
from tests.support.missing_packages import declared


@pytest.mark.parametrize("package", BOUNDS_BY_PACKAGE)
def test_checked_bounds_are_those_of_the_extra(package):
    extra, lowest, below = BOUNDS_BY_PACKAGE[package]
    extras = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]["optional-dependencies"]

    (requirement,) = (each for each in map(Requirement, extras[extra]) if each.name == package)

    assert requirement.specifier == f">={lowest},<{below}"


@pytest.mark.parametrize("version", ["0.9.0", "0.12.9", "0.16.0", "0.16.0rc1", "1.0"])
def test_version_outside_the_bounds_is_rejected_with_the_command_that_installs_another(version):
    with pytest.raises(ConfigError, match=version) as raised:
        require_supported("aiokafka", ConfigError, version=version)

    assert raised.value.hint == install_hint("aiokafka")


@pytest.mark.parametrize(
    ("files", "command"),
    [
        ({"bin/pip": ""}, "pip install"),
        ({}, "'{python}' -m pip install"),
        ({"pyvenv.cfg": "home = /uv\n"}, "'{python}' -m pip install"),
        ({"pyvenv.cfg": "home = /usr\nuv = 0.9\n"}, "uv pip install --python '{python}'"),
        ({"pyvenv.cfg": "uv = 0.9\n", "pipx_metadata.json": "{}"}, "pipx runpip 'my env' install"),
    ],
    ids=["active", "system", "inactive", "uv", "pipx"],
)
def test_hint_installs_the_packages_into_the_running_environment(tmp_path, monkeypatch, files, command):
    environment = tmp_path / "my env"
    python = environment / "bin" / "python"
    python.parent.mkdir(parents=True)
    for name, text in files.items():
        (environment / name).write_text(text)
        (environment / name).chmod(0o755)
    monkeypatch.setattr("sys.prefix", str(environment))
    monkeypatch.setattr("sys.executable", str(python))
    monkeypatch.setenv("PATH", str(python.parent))

    assert f"`{command.format(python=python)} '{declared('confluent-kafka')}'`" in install_hint("kafka")


def test_hint_names_only_the_packages_that_this_python_can_install(monkeypatch):
    monkeypatch.setattr("exactlog.extras.sys", SimpleNamespace(**vars(sys) | {"version_info": (3, 14, 0)}))
    assert f"'{declared('cassandra-driver')}'" in install_hint("cassandra")
    assert "ptars" in install_hint("registry")

    monkeypatch.setattr("exactlog.extras.sys.version_info", (3, 15, 0))
    assert "not available for this version of Python" in install_hint("cassandra")
    assert "ptars" not in install_hint("registry")
    assert "fastavro" in install_hint("registry")


def test_hint_of_a_uv_tool_reinstalls_its_source_with_all_extras_while_that_exists(tmp_path, monkeypatch):
    clone = tmp_path / "clone"
    requirement = f'{{ name = "exactlog", extras = ["http"], directory = "{clone}" }}'
    (tmp_path / "uv-receipt.toml").write_text(f'[tool]\npython = "3.14"\nrequirements = [{requirement}]')
    monkeypatch.setattr("sys.prefix", str(tmp_path))
    assert "confluent-kafka" in install_hint("kafka")

    clone.mkdir()

    assert f"`uv tool install --python 3.14 '{clone}[http,kafka]'`" in install_hint("kafka")


def test_broker_with_an_unsupported_uvicorn_writes_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr("uvicorn.__version__", "9.0")

    with pytest.raises(ConfigError, match="uvicorn"), Broker(tmp_path, config={"http.port": 0}):
        pass

    assert list(tmp_path.iterdir()) == []


def test_iceberg_export_rejects_an_unsupported_pyiceberg(monkeypatch):
    monkeypatch.setattr("pyiceberg.__version__", "9.0")

    with pytest.raises(SparkMissingError, match="pyiceberg"):
        table_format("iceberg").require_library()


def test_persistence_module_rejects_an_unsupported_eventsourcing(monkeypatch):
    monkeypatch.setattr("importlib.metadata.version", lambda _: "10.0")

    with pytest.raises(ConfigError, match="eventsourcing"):
        runpy.run_path(str(PACKAGE / "journal" / "eventsourcing" / "__init__.py"))
