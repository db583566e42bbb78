"""An install from a git URL with a C compiler, and a wheel built without one, run a broker outside the checkout."""

import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from demo.served_broker import ServedBroker
from exactlog.testing import Broker
from tests.architecture.snippets import blocks
from tests.architecture.tree import PROJECT, project_files

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

CLAIMED_PYTHONS = re.findall(r"Python :: (3\.\d+)", (PROJECT / "pyproject.toml").read_text())
MAIN_JOB = """
import json, subprocess, sys
from pathlib import Path
import exactlog
from exactlog.testing import Broker

def cli(broker, *arguments, text=None):
    command = [Path(sys.executable).with_name("exactlog"), "-b", broker.bootstrap_servers, *arguments]
    return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout

with Broker("data") as broker:
    broker.create_topic("flights", config={"compression.type": "zstd"})
    cli(broker, "produce", "flights", "--txn", "loader", text="UA1545\\nAA1141\\n")
with Broker("data") as broker:
    records = [json.loads(line) for line in cli(broker, "consume", "flights", "-o", "jsonl").splitlines()]
    checks = {row["check"]: row["verdict"] for row in json.loads(cli(broker, "doctor", "-o", "json"))}
print(json.dumps([exactlog.__file__, [record["value"] for record in records], checks["record scanner"]]))
"""


def run(*command, cwd, **variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("EXACTLOG_", "PYTHON"))}
    finished = subprocess.run(command, cwd=cwd, env=inherited | variables, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stdout + finished.stderr
    return finished.stdout


@pytest.fixture
def clone(tmp_path):
    """A repository with the project's current files, and without anything compiled."""
    root = tmp_path / "clone"
    for path in project_files():
        target = root / path.relative_to(PROJECT)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target)
    run("git", "init", "-q", cwd=root)
    run("git", "add", ".", cwd=root)
    run("git", "-c", "user.name=test", "-c", "user.email=test@example.invalid", "commit", "-qm", "Test", cwd=root)
    return root


@pytest.mark.parametrize(("source", "has_compiler"), [("git", True), ("wheel", False)])
def test_installed_package_runs_a_transaction_through_a_restart_and_the_readme(tmp_path, clone, source, has_compiler):
    if has_compiler and not shutil.which(sysconfig.get_config_var("CC").split()[0]):
        pytest.skip("this machine has no C compiler")
    variables = {} if has_compiler else {"CC": str(tmp_path / "no-such-compiler")}
    python = tmp_path / "venv" / "bin" / "python"
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv", cwd=tmp_path)
    requirement = f"git+{clone.as_uri()}"
    if source == "wheel":
        run(sys.executable, "-m", "pip", "wheel", "--no-deps", "-w", tmp_path, clone, cwd=tmp_path, **variables)
        (requirement,) = tmp_path.glob("exactlog-*.whl")
        assert requirement.name.endswith("-py3-none-any.whl")
    pip = (sys.executable, "-m", "pip", "--python", python)
    run(*pip, "install", "--no-compile", requirement, cwd=tmp_path, **variables)
    shutil.rmtree(clone)

    location, values, scanner = json.loads(run(python, "-c", MAIN_JOB, cwd=tmp_path))

    assert location.startswith(str(tmp_path / "venv"))
    assert values == ["UA1545", "AA1141"]
    assert scanner == ("ok" if has_compiler else "warn")

    run(*pip, "install", "confluent-kafka", cwd=tmp_path)
    (example,) = (block.text for block in blocks((PROJECT / "README.md").read_text()) if block.file_name)
    with Broker() as broker:
        broker.produce("orders", '{"item": "tea", "count": 2, "price": 300}')
        (tmp_path / "billing.py").write_text(example)
        command = [python, "-m", "exactlog", "run", "billing", "--no-follow", "--quiet", "-b", broker.bootstrap_servers]
        for _ in range(2):
            done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
            assert (done.returncode, done.stderr) == (0, "")
            assert [invoice.value for invoice in broker.records("invoices")] == [b'{"item":"tea","cents":600}']


def test_required_compilation_fails_without_a_compiler(tmp_path, clone):
    variables = {"EXACTLOG_COMPILE_BROKER": "1", "CC": str(tmp_path / "no-such-compiler")}

    with pytest.raises(AssertionError, match="Compiling needs a C compiler"):
        run(sys.executable, "-m", "hatchling", "build", "--target", "wheel", cwd=clone, **variables)

    assert list(clone.glob("dist/*")) == []


def find_python(version):
    """Return a working Python of this version, from the PATH or from pyenv."""
    name = f"python{version}"
    for program in filter(None, [shutil.which(name), *Path.home().glob(f".pyenv/versions/*/bin/{name}")]):
        if subprocess.run([program, "--version"], capture_output=True, check=False).returncode == 0:
            return program
    return pytest.skip(f"{name} is not installed")


@pytest.mark.parametrize("version", [CLAIMED_PYTHONS[0], CLAIMED_PYTHONS[-1]])
def test_compiled_wheel_serves_a_transaction_through_a_kill(tmp_path, clone, version):
    programs = tmp_path / "venv" / "bin"
    run(find_python(version), "-m", "venv", programs.parent, cwd=tmp_path)
    run(programs / "pip", "wheel", "--no-deps", clone, cwd=tmp_path, EXACTLOG_COMPILE_BROKER="1")
    shutil.rmtree(clone)
    run(programs / "pip", "install", *tmp_path.glob("exactlog-*.whl"), cwd=tmp_path)
    exactlog = str(programs / "exactlog")
    log = tmp_path / "broker.log"

    with ServedBroker(tmp_path / "data", log=log, command=(exactlog,)) as broker:
        run(exactlog, "-b", broker.address, "produce", "flights", "UA1545", "--txn", "loader", cwd=tmp_path)
        broker.kill()
        broker.start()
        record = run(exactlog, "-b", broker.address, "consume", "flights", "-o", "jsonl", cwd=tmp_path)
        checks = run(exactlog, "-b", broker.address, "doctor", "-o", "json", cwd=tmp_path)

    assert json.loads(record)["value"] == "UA1545"
    assert "the request path runs compiled" in log.read_text()
    assert "runs it compiled" in checks


def test_example_suite_runs_from_a_wheel_with_only_the_kafka_extra(tmp_path, clone):
    python = tmp_path / "venv" / "bin" / "python"
    pip = (sys.executable, "-m", "pip")
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv", cwd=tmp_path)
    run(*pip, "wheel", "--no-deps", "-w", tmp_path, clone, cwd=tmp_path, CC=str(tmp_path / "no-such-compiler"))
    (wheel,) = tmp_path.glob("exactlog-*.whl")
    run(*pip, "--python", python, "install", "--no-compile", f"{wheel}[kafka]", "pytest-xdist", cwd=tmp_path)
    service = shutil.copytree(clone / "examples" / "billing", tmp_path / "service")
    shutil.rmtree(clone)

    assert " 36 passed, 5 skipped " in run(python, "-m", "pytest", "-n", "2", cwd=service)
