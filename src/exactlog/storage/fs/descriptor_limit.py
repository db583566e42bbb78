"""The process's limit on file descriptors (`ulimit -n`), and how it is divided between files and sockets."""

import resource
import sys
from typing import Final

RESERVED_DESCRIPTORS: Final = 64
"""Kept free for the catalog, the commit journal, temporary files, directory syncs and the interpreter."""


def descriptor_limits() -> tuple[int, int]:
    """Return the soft and the hard limit, with `sys.maxsize` for unlimited."""
    soft, hard = (
        sys.maxsize if limit == resource.RLIM_INFINITY else limit
        for limit in resource.getrlimit(resource.RLIMIT_NOFILE)
    )
    return soft, hard


def raise_descriptor_limit(wanted: int) -> int:
    """Raise the soft limit as close to `wanted` as the system allows, and return it. It is never lowered."""
    soft, hard = descriptor_limits()
    target = min(wanted, hard)
    while target > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (target, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
        except ValueError, OSError:  # macOS reports an unlimited hard limit, but enforces a lower one
            target = target * 3 // 4
        else:
            return target
    return soft


def fit_file_cache(files_max: int) -> int:
    """Return `files_max`, reduced if necessary so that cached files take at most half of the descriptors."""
    return min(files_max, descriptor_limits()[0] // 2)
