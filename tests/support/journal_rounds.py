"""Parse the group commits in a commit journal file that is fully in memory."""

from exactlog.core.deltalog.commit_journal_format import HEADER_BYTES, decode_file_header, scan_rounds


def find_rounds(content, header):
    """Run `scan_rounds` on `content`, whose decoded file header is `header`."""
    view = memoryview(content)
    return scan_rounds(lambda size, position: view[position : position + size], len(view), header)


def end_of_rounds(content, number=1):
    """Return the position after the last group commit in a file. The rest of the file is preallocated zeros."""
    header = decode_file_header(content[:HEADER_BYTES], number=number)
    return max([HEADER_BYTES, *(found.end for found in find_rounds(content, header))])
