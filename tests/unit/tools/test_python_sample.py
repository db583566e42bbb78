"""The tests that run on the Pythons for which CI has no time to run all."""

import re
import shutil

import pytest

from tests.packaging.test_install import CLAIMED_PYTHONS
from tests.peers import PROJECT
from tests.unit.tools.test_release import commit, git
from tools.python_sample import FIXED, VERSION_FILE, sample


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_sample_gains_the_tests_that_changed_since_the_version_was_set(tmp_path):
    git(tmp_path, "init", "--quiet")
    commit(tmp_path, {FIXED: "tests/fixed\n", VERSION_FILE: "__version__ = '1'\n"})
    commit(tmp_path, {"tests/test_old.py": "1", "tests/a/test_changed.py": "2", "tests/test_deleted.py": "3"})
    commit(tmp_path, {VERSION_FILE: "__version__ = '2'\n"})
    (tmp_path / "tests/test_deleted.py").unlink()
    commit(tmp_path, {"tests/a/test_changed.py": "4", "tests/fixed/test_new.py": "5", "tests/helper.py": "6"})
    commit(tmp_path, {VERSION_FILE: "__version__ = '2'\nother = 1\n"})
    (tmp_path / "tests/test_uncommitted.py").touch()

    assert sample(tmp_path) == ["tests/fixed", "tests/a/test_changed.py", "tests/test_uncommitted.py"]


def test_sample_of_a_copy_without_history_is_the_fixed_list(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / FIXED).write_text("tests/fixed\n")
    (tmp_path / "tests/test_new.py").touch()

    assert sample(tmp_path) == ["tests/fixed"]


def test_ci_uses_every_supported_python():
    others = re.findall(r"python_of (3\.\d+)", (PROJECT / ".ci/run").read_text())

    assert [(PROJECT / ".python-version").read_text().strip(), *others] == CLAIMED_PYTHONS


def test_full_tier_gets_the_pythons_that_the_packaging_tests_need():
    job = (PROJECT / ".github/workflows/test.yml").read_text().partition("\n  test-full:\n")[2]

    assert re.findall(r"^ {12}(3\.\d+)$", job, re.MULTILINE) == [CLAIMED_PYTHONS[-1], CLAIMED_PYTHONS[0]]
