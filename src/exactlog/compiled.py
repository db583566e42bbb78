"""Imports the mypyc-compiled form of the hot modules, if it was built from the current source.

The build (`tools/compile.py`) writes the extensions to `DIRECTORY`, where Python does not look for modules, together
with a manifest. The manifest has a hash of every source file that went into them. The extensions are used only while
all hashes match, so they can never shadow an edited source file.
"""

import os
import sys
from collections.abc import Sequence
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from importlib.util import source_hash, spec_from_file_location
from pathlib import Path
from typing import Final

MODULES: Final = (
    "exactlog.core.codec.zigzag",
    "exactlog.core.record.key_scan",
    "exactlog.core.record.plain_batches",
    "exactlog.core.record.record_encoding",
    "exactlog.core.record.record_scan",
    "exactlog.core.wal.entry_scan",
)
"""The modules to compile. Each must behave the same when it is interpreted."""
LIBRARY: Final = "exactlog._native"
"""The name of mypyc's compilation group. Its shared library holds the code of all modules."""
FORCE_INTERPRETED: Final = "EXACTLOG_INTERPRETED"

PACKAGE: Final = Path(__file__).parent
DIRECTORY: Final = PACKAGE / "_extensions"
MANIFEST: Final = DIRECTORY / f"manifest{EXTENSION_SUFFIXES[0]}.txt"

_EXTENSIONS: Final = frozenset({*MODULES, f"{LIBRARY}__mypyc"})


def manifest_of(sources: Sequence[str]) -> str:
    """Return the manifest for source files, whose paths are relative to the package."""
    return "".join(f"{source_hash((PACKAGE / source).read_bytes()).hex()} {source}\n" for source in sources)


def why_unusable() -> str | None:
    """Return why the extensions cannot be used, or None if they match the source."""
    try:
        manifest = MANIFEST.read_text()
    except OSError:
        return "no extension was built for this Python"
    try:
        is_current = manifest == manifest_of([line.partition(" ")[2] for line in manifest.splitlines()])
    except OSError:
        is_current = False
    return None if is_current else "the source has changed since the extension was built"


class _ExtensionFinder:
    """A finder for `sys.meta_path` that serves the extensions in `DIRECTORY`."""

    def find_spec(self, name: str, _path: object = None, _target: object = None, /) -> ModuleSpec | None:
        if name not in _EXTENSIONS:
            return None
        return spec_from_file_location(name, DIRECTORY / f"{name}{EXTENSION_SUFFIXES[0]}")


WHY_INTERPRETED: Final = (
    f"{FORCE_INTERPRETED} is set" if os.environ.get(FORCE_INTERPRETED, "") not in {"", "0"} else why_unusable()
)
"""Why this process interprets `MODULES`, or None if it runs them compiled."""


def install_finder() -> None:
    """Make later imports of `MODULES` load the extensions, if they are usable."""
    if WHY_INTERPRETED is None:
        sys.meta_path.insert(0, _ExtensionFinder())
