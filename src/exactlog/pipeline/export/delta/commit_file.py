"""Writes a Delta commit without delta-rs, if that library cannot express its actions or gets one of its paths wrong.

A remove action must spell a file's path exactly as its add action did. delta-rs escapes every character outside ASCII,
and Spark does not. After Spark has optimized the partition `city=Köln`, delta-rs therefore cannot remove the new file.
It reports success, and the table has both the old and the new rows.
"""

import json
import uuid
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from exactlog.pipeline.export.table.files import sync_path
from exactlog.pipeline.locations import Location


def is_respelled(logged_path: str) -> bool:
    """Return whether delta-rs would write this path of the log differently."""
    return quote(unquote(logged_path), safe="!$&'()+,/:;=@") != logged_path


def create_commit_file(file: Location, actions: Iterable[Mapping[str, Any]]) -> None:
    """Create the file atomically, with a line for each action. Raise `OSError` if it exists or cannot be written."""
    content = "".join(f"{json.dumps(action)}\n" for action in actions).encode()
    if not file.is_local:
        if not file.create_object(content):
            raise FileExistsError(f"another writer is creating or has created {file}")
        return
    path = Path(file.path)
    temporary = path.with_name(f".{uuid.uuid4().hex}.tmp")
    try:
        temporary.write_bytes(content)
        sync_path(temporary)
        path.hardlink_to(temporary)
    finally:
        temporary.unlink(missing_ok=True)
