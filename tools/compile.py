"""Compiles a build of `exactlog.compiled` with mypyc, in place: `python tools/compile.py [broker]`.

It does nothing if the extensions are current. If compilation fails, for example without a C compiler, it prints the
reason and still succeeds, because the same source also runs interpreted.
"""

import ast
import runpy
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from exactlog.compiled import Build

TOOLS = Path(__file__).resolve().parent
SOURCES = TOOLS.parent / "src"
# The module is run from its path, because the package's dependencies are not installed during a build.
compiled = SimpleNamespace(**runpy.run_path(str(SOURCES / "exactlog" / "compiled.py")))

_SETUP = """
import sys
from mypyc.build import mypycify
from setuptools import setup

library, level, *paths = sys.argv[1:]
options = ["--config-file=", "--no-site-packages", "--ignore-missing-imports", "--follow-imports=silent"]
extensions = mypycify([*options, *paths], group_name=library, opt_level=level, debug_level="0")
for extension in extensions:  # Hidden symbols allow inlining. A new warning must not cost users the extension.
    extension.extra_compile_args += ["-fvisibility=hidden", "-fno-plt", "-Wno-error"]
setup(name="extensions", packages=[], ext_modules=extensions, script_args=["-q", "build_ext", "--build-lib", "lib"])
"""
# Loading the result here keeps an extension that cannot be loaded from being installed.
_IMPORT = "import importlib, sys; [importlib.import_module(name) for name in sys.argv[1:]]"


def source_of(module: str) -> Path:
    return SOURCES / f"{module.replace('.', '/')}.py"


def inputs(build: "Build") -> list[str]:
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
                pending += [source_of(node.module), *(source_of(f"{node.module}.{name.name}") for name in node.names)]
    found.add(source_of("exactlog.compiled"))  # it has the list of modules
    return sorted(str(path.relative_to(compiled.PACKAGE)) for path in found)


def compile_in_place(build: "Build" = compiled.SCANNERS) -> list[Path]:
    """Bring the extensions up to date. Return their files and the manifest, or nothing if compilation failed."""
    if compiled.why_unusable(build) is not None:
        try:
            _build(build)
        except subprocess.CalledProcessError as error:
            print(f"{error.output[-2000:]}\nexactlog: compilation failed; these modules will run in the interpreter")
            return []
    suffix = compiled.EXTENSION_SUFFIXES[0]
    return [*sorted(build.directory.glob(f"*{suffix}")), build.manifest]


def copy_sources(build: "Build", work: Path) -> list[str]:
    """Copy the package in the form that mypyc compiles, and return the relative paths of the build's modules."""
    shutil.copytree(compiled.PACKAGE, work / "exactlog", ignore=shutil.ignore_patterns("_extensions", "*.pyc"))
    paths = {module: source_of(module).relative_to(SOURCES) for module in build.modules}
    if compiled.NATIVE_VALUE in paths:
        shutil.copy(TOOLS / "native_value.py", work / paths[compiled.NATIVE_VALUE])
        lower = runpy.run_path(str(TOOLS / "native_structs.py"))["lower"]
        sources = {module: source_of(module).read_text("utf-8") for module in compiled.REQUEST_PATH}
        for module, source in lower(sources).items():
            (work / paths[module]).write_text(source, "utf-8")
    return [str(path) for path in paths.values()]


def _build(build: "Build") -> None:
    manifest = compiled.manifest_of(inputs(build))
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        level = "2" if build == compiled.BROKER else "3"  # the broker has 400,000 lines of C
        _run_python(_SETUP, [compiled.LIBRARY, level, *copy_sources(build, work)], work)
        shutil.copytree(work / "lib", work, dirs_exist_ok=True)
        _run_python(_IMPORT, [f"{compiled.LIBRARY}__mypyc"], work)
        # The manifest is deleted first and written last, so an interrupted build leaves nothing usable.
        build.directory.mkdir(parents=True, exist_ok=True)
        build.manifest.unlink(missing_ok=True)
        for built in (work / "lib").rglob("*.so"):
            target = build.directory / ".".join(built.relative_to(work / "lib").parts)
            target.unlink(missing_ok=True)  # overwriting would crash a process that has loaded the file
            shutil.copy(built, target)
    build.manifest.write_text(manifest)


def _run_python(program: str, arguments: list[str], directory: Path) -> None:
    subprocess.run(
        [sys.executable, "-c", program, *arguments],
        cwd=directory,
        check=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


if __name__ == "__main__":
    compile_in_place(compiled.BROKER if sys.argv[1:] == ["broker"] else compiled.SCANNERS)
