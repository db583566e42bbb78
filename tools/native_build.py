"""Runs mypyc and the C compiler in the current directory: `python native_build.py LIBRARY LEVEL JOBS FILE...`.

The extensions are written to `lib`. mypyc and setuptools exit on errors, so `compile.py` runs this as a process.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from mypyc.build import mypycify
from setuptools import setup
from setuptools.command.build_ext import build_ext

# The result must not depend on which packages the build environment has.
_MYPY_OPTIONS: Final = ("--config-file=", "--no-site-packages", "--ignore-missing-imports", "--follow-imports=silent")
# Hidden symbols allow inlining. A new warning must not cost users the extension.
_C_OPTIONS: Final = ("-fvisibility=hidden", "-fno-plt", "-Wno-error", "-Ibuild/exactlog")
_UNIT_BYTES: Final = 2_000_000
"""The C code for one run of the compiler. Each run parses all headers, and a larger one needs more memory."""


class _ParallelBuild(build_ext):  # type: ignore[misc]  # setuptools has no types
    """Compiles the files of one extension in parallel. setuptools only does that for separate extensions."""

    def build_extensions(self) -> None:
        compile_files = self.compiler.compile
        with ThreadPoolExecutor(self.parallel) as pool:

            def compile_in_parallel(sources: list[str], **options: object) -> list[str]:
                objects: list[str] = []
                for built in pool.map(lambda source: compile_files([source], **options), sources):
                    objects += built
                    if len(sources) > 1:  # only the shared library has several, and takes long
                        _report(f"compiled {len(objects)} of {len(sources)} C files")
                return objects

            self.compiler.compile = compile_in_parallel
            super().build_extensions()


def _report(progress: str) -> None:
    print(f"progress: {progress}", flush=True)


def translate(library: str, paths: list[str], level: str = "2") -> list[Any]:
    """Translate Python files to C, and return the extensions to build. The first is the shared library."""
    arguments = [*_MYPY_OPTIONS, *paths]
    extensions: list[Any] = mypycify(arguments, group_name=library, multi_file=True, opt_level=level, debug_level="0")
    return extensions


def _join(sources: list[str]) -> list[str]:
    """Join neighbouring C files, which also lets the compiler inline calls between them."""
    units = [b""]
    for source in sorted(sources):
        if len(units[-1]) > _UNIT_BYTES:
            units.append(b"")
        units[-1] += Path(source).read_bytes()
    paths = [f"build/unit_{number}.c" for number in range(len(units))]
    for path, unit in zip(paths, units, strict=True):
        Path(path).write_bytes(unit)
    return paths


def main(library: str, level: str, jobs: str, *paths: str) -> None:
    extensions = translate(library, list(paths), level)
    _report("translated the modules to C")
    extensions[0].sources = _join(extensions[0].sources)
    for extension in extensions:
        extension.extra_compile_args = [*extension.extra_compile_args, *_C_OPTIONS]
    setup(
        name="extensions",
        packages=[],
        ext_modules=extensions,
        cmdclass={"build_ext": _ParallelBuild},
        script_args=["-q", "build_ext", "--build-lib", "lib", "--parallel", jobs],
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
