"""Makes the mechanical changes of a release, and commits nothing: `python -m tools.release VERSION`.

It sets the version, dates the changelog, and records what later releases must stay compatible with: the public names,
the cluster format, samples of the stored data, and the broker for the rolling upgrade test.
"""

import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from packaging.version import Version

from exactlog import __version__
from exactlog.core.cluster.cluster_state_format import FORMAT_VERSION

PROJECT: Final = Path(__file__).resolve().parents[1]
RECORDS: Final = Path("tests/compatibility")
ARCHIVES: Final = RECORDS / "archives"
API_TEST: Final = RECORDS / "test_public_api.py"
VERSION_FILE: Final = Path("src/exactlog/__init__.py")
WRITERS: Final = {
    "applications": "write_applications_fixture",
    "backup": "write_backup_fixture",
    "erasure": "write_erasure_fixture",
    "export": "write_export_fixture",
    "format": "write_fixture",
    "journal": "write_journal_fixture",
    "member": "write_secured_member_fixture",
    "migrated_mirror": "write_migrated_mirror_fixture",
    "mirror": "write_mirror_fixture",
    "pipeline": "write_pipeline_fixture",
    "processor": "write_processor_fixture",
    "spark": "write_spark_fixture",
    "table": "write_table_fixture",
}
"""The module in `RECORDS` that writes each kind of archive. The tests find a release's archives by their names."""
_LASTING_BROKERS: Final = (Version("0.4.0"), Version("1.1.0"))
"""The tests need 0.4.0 for its older cluster link, and 1.1.0 for the defaults of release 1."""
_NOT_IN_BROKER: Final = ("eos", "http", "journal", "pipeline", "sql", "testing", "wal")
_VERSION: Final = re.compile(r"\d+\.\d+\.\d+(rc\d+)?")


def check_version(version: str, *, current: str) -> None:
    if not _VERSION.fullmatch(version) or str(Version(version)) != version:
        sys.exit(f"release: {version!r} is not a version such as 1.2.0 or 1.2.0rc1. Try: make release VERSION=1.2.0")
    if Version(version) <= Version(current):
        sys.exit(f"release: {version} is not newer than the current version, {current}. Choose a higher one.")


def edited_files(project: Path, version: str) -> dict[Path, str]:
    """Return the new text of each file that states a fact about the newest release."""
    edits = (
        (VERSION_FILE, "__version__ = ", f'__version__ = "{version}"'),
        (Path("CHANGELOG.md"), "## Unreleased", f"## {version} ({datetime.now(UTC):%Y-%m-%d})"),
        (API_TEST, "RELEASED_CLUSTER_FORMAT = ", f"RELEASED_CLUSTER_FORMAT = {FORMAT_VERSION}"),
    )
    texts = {}
    for path, start, line in edits:
        texts[path], count = re.subn(f"(?m)^{start}.*$", line, (project / path).read_text(encoding="utf-8"))
        if count != 1:
            sys.exit(f"release: {path} needs one line that starts with {start!r}, but it has {count}.")
    return texts


def archive_broker(project: Path, archive: Path) -> None:
    """Write the source that a cluster member needs."""
    excluded = [f":!exactlog/{package}" for package in _NOT_IN_BROKER]
    names = _output(project / "src", "git", "ls-files", "exactlog", *excluded).splitlines()
    with tarfile.open(archive, "w:xz") as opened:
        for name in names:
            path = project / "src" / name
            entry = tarfile.TarInfo(name)  # without the owner and the time of this checkout
            entry.size = path.stat().st_size
            with path.open("rb") as content:
                opened.addfile(entry, content)


def outdated_brokers(folder: Path, *, previous: str) -> list[Path]:
    """Return the archives that a new release no longer needs.

    Users upgrade from the previous release. If that was a candidate, most of them still run the last final release.
    """
    archives = {
        Version(path.name.removeprefix("broker_").removesuffix(".tar.xz")): path
        for path in folder.glob("broker_*.tar.xz")
    }
    finals = [version for version in archives if not version.is_prerelease]
    kept = {*_LASTING_BROKERS, Version(previous), max(finals, default=None)}
    return [path for version, path in archives.items() if version not in kept]


def _record(project: Path, version: str, folder: Path) -> None:
    names = _output(project, sys.executable, "-m", "tests.compatibility.public_api")
    (folder / "released_api.txt").write_text(names, encoding="utf-8")
    archives = folder / ARCHIVES.name
    archives.mkdir()
    for kind, writer in WRITERS.items():
        archive = archives / f"{kind}_{version}.tar.gz"
        print(f"Writing {archive.name}", flush=True)
        _output(project, sys.executable, "-m", f"tests.compatibility.{writer}", str(archive))
    archive_broker(project, archives / f"broker_{version}.tar.xz")


def _output(folder: Path, *command: str) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}release: `{' '.join(command)}` failed, and nothing was changed.")
    return done.stdout


def release(project: Path, version: str) -> None:
    check_version(version, current=__version__)
    texts = edited_files(project, version)
    if changes := _output(project, "git", "status", "--porcelain"):
        sys.exit(f"{changes}release: the records must describe a commit. Commit or remove these changes first.")
    # Once the list of names is replaced, no test could notice that a released name is missing.
    _output(project, sys.executable, "-m", "pytest", "-q", str(API_TEST))

    original = (project / VERSION_FILE).read_bytes()
    with tempfile.TemporaryDirectory() as folder:
        try:
            (project / VERSION_FILE).write_text(texts[VERSION_FILE], encoding="utf-8")  # the records contain it
            _record(project, version, Path(folder))
        except BaseException:
            (project / VERSION_FILE).write_bytes(original)
            raise
        for archive in outdated_brokers(project / ARCHIVES, previous=__version__):
            archive.unlink()
        for record in Path(folder).rglob("*.*"):
            shutil.copyfile(record, project / RECORDS / record.relative_to(folder))
    for path, text in texts.items():
        (project / path).write_text(text, encoding="utf-8")
    print(f"Prepared {version}. Continue with the steps in docs/contributors/releases.md.")


if __name__ == "__main__":
    release(PROJECT, " ".join(sys.argv[1:]))
