"""Compiles a build of `exactlog.compiled` with mypyc, in place. It does nothing if the extensions are current.

Without `--required` it succeeds even if compilation fails, because the same source also runs interpreted.
"""

import argparse
import ast
import os
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING

TOOLS = Path(__file__).resolve().parent
SOURCES = TOOLS.parent / "src"

if TYPE_CHECKING:
    from exactlog import compiled
    from tools import jobs, native_structs
else:  # neither package can be imported while a wheel is built
    compiled = SimpleNamespace(**runpy.run_path(str(SOURCES / "exactlog" / "compiled.py")))
    jobs = SimpleNamespace(**runpy.run_path(str(TOOLS / "jobs.py")))
    native_structs = SimpleNamespace(**runpy.run_path(str(TOOLS / "native_structs.py")))

_PROGRESS = "progress: "  # native_build.py prints these lines
_COMPILERS_MAX = 8
_ADVICE = "Compiling needs a C compiler and Python's headers (on Debian: apt-get install gcc python3-dev)."


def source_of(module: str) -> Path:
    path = SOURCES / module.replace(".", "/")
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


def inputs(build: compiled.Build) -> list[str]:
    """Return the compiled files and all that they import from the package, because mypyc inlines constants."""
    found: set[Path] = set()
    pending = [source_of(module) for module in build.modules]
    while pending:
        path = pending.pop()
        if path in found or not path.exists():
            continue
        found.add(path)
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.ImportFrom) and node.module:
                pending.append(source_of(node.module))
                pending += [source_of(f"{node.module}.{name.name}") for name in node.names if name.name.islower()]
    found.add(source_of("exactlog.compiled"))  # it has the list of modules
    return sorted(str(path.relative_to(compiled.PACKAGE)) for path in found)


def built_files(build: compiled.Build) -> list[Path]:
    """Return a build's extensions and its manifest, or nothing if they are not current."""
    if compiled.why_unusable(build) is not None:
        return []
    return [*sorted(build.directory.glob(f"*{EXTENSION_SUFFIXES[0]}")), build.manifest]


def compile_in_place(build: compiled.Build, *, is_required: bool = False) -> None:
    """Bring a build up to date. If that fails, print the reason, and exit if the build is required."""
    if built_files(build):
        return
    try:
        _try_compiler()
        print(f"Compiling {build.name} ({len(build.modules)} modules)", flush=True)
        _build(build)
    except subprocess.CalledProcessError as error:
        lines = [line for line in error.output.splitlines() if "warning:" not in line]
        print(*lines[-20:], f"exactlog: cannot compile {build.name}. {_ADVICE}", sep="\n", file=sys.stderr)
        if is_required:
            sys.exit(1)
        print("exactlog works without it, but more slowly.", file=sys.stderr)


def _try_compiler() -> None:
    """Check the compiler and Python's headers before the long translation to C."""
    compiler = os.environ.get("CC") or sysconfig.get_config_var("CC")
    options = shlex.join(["-fsyntax-only", f"-I{sysconfig.get_path('include')}", "-x", "c", "-"])
    subprocess.run(  # noqa: S602  CC is a shell command, such as "ccache gcc"
        f"{compiler} {options}",
        shell=True,
        input="#include <Python.h>\n",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=True,
    )


def copy_sources(build: compiled.Build, work: Path) -> list[str]:
    """Copy the package in the form that mypyc compiles, and return the relative paths of the build's modules."""
    shutil.copytree(compiled.PACKAGE, work / "exactlog", ignore=shutil.ignore_patterns("_extensions", "__pycache__"))
    paths = {module: source_of(module).relative_to(SOURCES) for module in build.modules}
    if compiled.NATIVE_VALUE in paths:
        shutil.copy(TOOLS / "native_value.py", work / paths[compiled.NATIVE_VALUE])
        sources = {module: source_of(module).read_text("utf-8") for module in compiled.REQUEST_PATH}
        for module, source in native_structs.rewrite(sources).items():
            (work / paths[module]).write_text(source, "utf-8")
    return [str(path) for path in paths.values()]


def _build(build: compiled.Build) -> None:
    manifest = compiled.manifest_of(inputs(build))
    level = "2" if build == compiled.BROKER else "3"  # the broker has 500,000 lines of C
    compilers = jobs.fitting(min(jobs.cores(), _COMPILERS_MAX))
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        paths = copy_sources(build, work)
        _run_python([str(TOOLS / "native_build.py"), compiled.LIBRARY, level, str(compilers), *paths], work)
        # Loading the result here keeps an extension that cannot be loaded from being installed.
        shutil.copytree(work / "lib", work, dirs_exist_ok=True)
        _run_python(["-c", f"import {compiled.LIBRARY}__mypyc"], work)
        # The manifest is deleted first and written last, so an interrupted build leaves nothing usable.
        build.directory.mkdir(parents=True, exist_ok=True)
        build.manifest.unlink(missing_ok=True)
        for old in build.directory.glob(f"*{EXTENSION_SUFFIXES[0]}"):
            old.unlink()  # overwriting would crash a process that has loaded the file
        for built in (work / "lib").rglob("*.so"):
            shutil.copy(built, build.directory / ".".join(built.relative_to(work / "lib").parts))
    build.manifest.write_text(manifest)


def _run_python(arguments: list[str], directory: Path) -> None:
    """Run Python and show its progress lines. Its other output is kept for the error."""
    command = [sys.executable, *arguments]
    output = []
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as child:
        assert child.stdout is not None
        for line in child.stdout:
            if line.startswith(_PROGRESS):
                print(" ", line.removeprefix(_PROGRESS), end="", flush=True)
            else:
                output.append(line)
    if child.returncode != 0:
        raise subprocess.CalledProcessError(child.returncode, command, "".join(output))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--broker", action="store_true", help="compile the request path instead of the record scanner")
    parser.add_argument("--required", action="store_true", help="exit with code 1 if compilation fails")
    options = parser.parse_args()
    compile_in_place(compiled.BROKER if options.broker else compiled.SCANNERS, is_required=options.required)
