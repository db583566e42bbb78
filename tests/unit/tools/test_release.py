"""`make release`, in a small repository with one writer of stored data."""

import re
import subprocess
import tarfile

import pytest

from exactlog import __version__
from tests.support.archives import released_archives
from tools import release
from tools.release import API_TEST, ARCHIVES, FORMAT_VERSION, PROJECT, RECORDS, VERSION_FILE, WRITERS

FILES = {
    ".gitignore": "__pycache__\n",
    "CHANGELOG.md": "## Unreleased\n",
    VERSION_FILE: f'__version__ = "{__version__}"\n',
    "tests/__init__.py": "",
    API_TEST: "RELEASED_CLUSTER_FORMAT = 1\ndef test_names(): pass\n",
    RECORDS / "public_api.py": "print('command exactlog')",
    RECORDS / "write_table.py": f"import shutil, sys\nshutil.copy('{VERSION_FILE}', sys.argv[1])",
    ARCHIVES / "broker_0.1.0rc1.tar.xz": "",
    ARCHIVES / f"broker_{__version__}.tar.xz": "",
}


def git(project, *arguments):
    return subprocess.check_output(["git", "-C", project, *arguments], text=True)


def commit(project, files):
    for name, text in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    git(project, "add", ".")
    git(project, "-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "--no-gpg-sign", "-m", "Change")


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(release, "WRITERS", {"table": "write_table"})
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    git(tmp_path, "init", "--quiet")
    commit(tmp_path, FILES)
    return tmp_path


@pytest.mark.parametrize("version", ["", "1.1", "v1.1.0", "1.1.0-rc1", "1.01.0", "1.0.0rc2", "1.0.0rc1", "0.10.0"])
def test_malformed_or_old_version_is_rejected(version):
    with pytest.raises(SystemExit, match="is not"):
        release.check_version(version, current="1.0.0rc2")


def test_every_kind_of_released_archive_has_a_writer_and_this_version_has_its_broker():
    kinds = {path.name.rpartition("_")[0] for path in (PROJECT / ARCHIVES).glob("*.tar.gz")}

    assert {kind for kind in kinds if released_archives(kind)} == set(WRITERS)
    assert (PROJECT / ARCHIVES / f"broker_{__version__}.tar.xz").exists()


@pytest.mark.parametrize(
    ("previous", "outdated"), [("1.0.0rc2", {"0.9.0", "1.0.0rc1"}), ("1.0.0", {"0.9.0", "0.10.0", "1.0.0rc1"})]
)
def test_brokers_of_the_previous_and_the_last_final_release_are_kept(tmp_path, previous, outdated):
    for version in ("0.4.0", "0.9.0", "0.10.0", "1.0.0rc1", previous):
        (tmp_path / f"broker_{version}.tar.xz").touch()

    found = release.outdated_brokers(tmp_path, previous=previous)

    assert {path.name for path in found} == {f"broker_{version}.tar.xz" for version in outdated}


def test_brokers_that_a_test_names_exist_and_outlast_the_next_release():
    sources = (path.read_text() for path in (PROJECT / "tests").rglob("test_*.py") if not path.samefile(__file__))
    named = {name for source in sources for name in re.findall(r"broker_[\d.]+\.tar\.xz", source)}
    outdated = {path.name for path in release.outdated_brokers(PROJECT / ARCHIVES, previous=__version__)}

    assert named
    assert named <= set(released_archives("broker")) - outdated


@pytest.mark.slow
def test_release_records_the_new_version_and_deletes_an_outdated_broker(project):
    release.release(project, "99.0.0rc1")

    archives, line = project / ARCHIVES, b'__version__ = "99.0.0rc1"\n'
    assert (project / VERSION_FILE).read_bytes() == (archives / "table_99.0.0rc1.tar.gz").read_bytes() == line
    assert re.fullmatch(r"## 99\.0\.0rc1 \(\d{4}-\d\d-\d\d\)\n", (project / "CHANGELOG.md").read_text())
    assert (project / API_TEST).read_text().startswith(f"RELEASED_CLUSTER_FORMAT = {FORMAT_VERSION}\n")
    assert (project / RECORDS / "released_api.txt").read_text() == "command exactlog\n"
    assert {path.stem for path in archives.glob("broker_*")} == {f"broker_{__version__}.tar", "broker_99.0.0rc1.tar"}
    with tarfile.open(archives / "broker_99.0.0rc1.tar.xz") as archive:
        assert archive.extractfile("exactlog/__init__.py").read() == line


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "text", "reason"),
    [
        ("CHANGELOG.md", "## 0.1.0\n", "## Unreleased"),
        (API_TEST, "RELEASED_CLUSTER_FORMAT = 1\ndef test_names(): assert False\n", "test_names"),
        (RECORDS / "write_table.py", "raise OSError('no Java')", "no Java"),
    ],
    ids=["no changelog", "released name is missing", "writer fails"],
)
def test_failed_release_changes_nothing(project, path, text, reason):
    commit(project, {path: text})

    with pytest.raises(SystemExit, match=reason):
        release.release(project, "99.0.0")

    assert git(project, "status", "--porcelain") == ""


@pytest.mark.slow
def test_uncommitted_file_is_rejected(project):
    (project / "src/exactlog/draft.py").touch()

    with pytest.raises(SystemExit, match=r"draft\.py"):
        release.release(project, "99.0.0")
