"""Unpacks the project's own test archives."""

import tarfile


def unpack(archive, folder):
    with tarfile.open(archive) as opened:
        # Python 3.12 warns without a filter, and releases before 3.11.4 have none.
        opened.extraction_filter = getattr(tarfile, "data_filter", None)
        opened.extractall(folder)
