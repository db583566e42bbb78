"""Compiles the modules in `exactlog.compiled.MODULES` with mypyc, in place: `python tools/compile.py`.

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

SOURCES = Path(__file__).resolve().parent.parent / "src"
# The module is run from its path, because the package's dependencies are not installed during a build.
compiled = SimpleNamespace(**runpy.run_path(str(SOURCES / "exactlog" / "compiled.py")))

_SETUP = """
import sys
from mypyc.build import mypycify
from setuptools import setup

library, *paths = sys.argv[1:]
options = ["--config-file=", "--ignore-missing-imports", "--follow-imports=silent"]
extensions = mypycify([*options, *paths], group_name=library, debug_level="0")
for extension in extensions:  # Hidden symbols allow inlining. A new warning must not cost users the extension.
    extension.extra_compile_args += ["-fvisibility=hidden", "-Wno-error"]
setup(name="extensions", packages=[], ext_modules=extensions, script_args=["-q", "build_ext", "--build-lib", "lib"])
"""
# Loading the result here keeps an extension that cannot be loaded from being installed.
_IMPORT = "import importlib, sys; [importlib.import_module(name) for name in sys.argv[1:]]"


def source_of(module: str) -> Path:
    return SOURCES / f"{module.replace('.', '/')}.py"


def inputs() -> list[str]:
    """Return the compiled files and all that they import from the package, because mypyc inlines constants."""
    found: set[Path] = set()
    pending = [source_of(module) for module in compiled.MODULES]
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


def compile_in_place() -> list[Path]:
    """Bring the extensions up to date. Return their files and the manifest, or nothing if compilation failed."""
    if compiled.why_unusable() is not None:
        try:
            _build()
        except subprocess.CalledProcessError as error:
            print(f"{error.output[-2000:]}\nexactlog: compilation failed; records will be scanned by the interpreter")
            return []
    suffix = compiled.EXTENSION_SUFFIXES[0]
    return [*sorted(compiled.DIRECTORY.glob(f"*{suffix}")), compiled.MANIFEST]


def _build() -> None:
    manifest = compiled.manifest_of(inputs())
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        shutil.copytree(compiled.PACKAGE, work / "exactlog", ignore=shutil.ignore_patterns("_extensions", "*.pyc"))
        paths = [str(source_of(module).relative_to(SOURCES)) for module in compiled.MODULES]
        _run_python(_SETUP, [compiled.LIBRARY, *paths], work)
        shutil.copytree(work / "lib", work, dirs_exist_ok=True)
        _run_python(_IMPORT, [f"{compiled.LIBRARY}__mypyc"], work)
        # The manifest is deleted first and written last, so an interrupted build leaves nothing usable.
        compiled.DIRECTORY.mkdir(exist_ok=True)
        compiled.MANIFEST.unlink(missing_ok=True)
        for built in (work / "lib").rglob("*.so"):
            target = compiled.DIRECTORY / ".".join(built.relative_to(work / "lib").parts)
            target.unlink(missing_ok=True)  # overwriting would crash a process that has loaded the file
            shutil.copy(built, target)
    compiled.MANIFEST.write_text(manifest)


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
    compile_in_place()
