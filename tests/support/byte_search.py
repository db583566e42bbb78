"""Searches every byte below a directory, as the tests of erasure do."""

import subprocess
from pathlib import Path

from exactlog.core.record.record_format import decode_records
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.segments.batch_scan import walk_batches


def files_with(text, directory):
    """Return the files that contain a text, in their bytes or in a compressed batch.

    Another process reads the files, because closing a SQLite file would release this process's locks on it.
    """
    command = ["grep", "--recursive", "--files-with-matches", "--no-messages", "--fixed-strings", text, str(directory)]
    found = set(subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines())
    for path in Path(directory).glob("**/topic=*/*.log"):
        file = OsFilesystem().open(str(path), read_only=True)
        records = [record for batch in walk_batches(file, 0, file.size()) for record in decode_records(batch.content)]
        if text in repr(records):
            found.add(str(path))
    return sorted(found)
