"""A package whose private names exactlog uses must have a version that its extra allows."""

import runpy
import tomllib

import pytest
from packaging.requirements import Requirement

from exactlog.errors import ConfigError
from exactlog.extras import BOUNDS_BY_PACKAGE, install_hint, require_supported
from exactlog.pipeline.export.formats import table_format
from exactlog.pipeline.spark.spark_requirements import SparkMissingError
from exactlog.testing import Broker
from tests.architecture.tree import PACKAGE, PROJECT


@pytest.mark.parametrize("package", BOUNDS_BY_PACKAGE)
def test_checked_bounds_are_those_of_the_extra(package):
    extra, lowest, below = BOUNDS_BY_PACKAGE[package]
    extras = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]["optional-dependencies"]

    (declared,) = (each for each in map(Requirement, extras[extra]) if each.name == package)

    assert declared.specifier == f">={lowest},<{below}"


@pytest.mark.parametrize("version", ["0.9.0", "0.10.9", "0.16.0", "0.16.0rc1", "1.0"])
def test_version_outside_the_bounds_is_rejected_with_the_command_that_installs_another(version):
    with pytest.raises(ConfigError, match=version) as raised:
        require_supported("aiokafka", ConfigError, version=version)

    assert raised.value.hint == install_hint("aiokafka")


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
