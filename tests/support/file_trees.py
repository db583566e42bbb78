"""Helpers that create files and read whole directory trees."""


def make_directories(files, *paths):
    """Create top-level directories and make their names durable."""
    for path in paths:
        files.make_directories(path)
    files.sync_directory("/")


def written(files, path, content=b"", *, synced=True):
    """Create a file with this content, without syncing its name."""
    file = files.open(path, create=True)
    file.write_at((content,), 0)
    if synced:
        file.sync()
    return file


def tree(files, path=""):
    """Return the content of all files below a directory, by path. Directories map to None."""
    found = {}
    for name in files.list_names(path or "/"):
        here = f"{path}/{name}"
        try:
            found[here] = files.read_file(here)
        except IsADirectoryError:
            found |= {here: None, **tree(files, here)}
    return found


def files_below(files):
    """Return the content of all files, by path."""
    return {path: content for path, content in tree(files).items() if content is not None}
