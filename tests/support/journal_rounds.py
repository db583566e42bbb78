"""The rounds of a file of the commit journal whose bytes are all there."""

from exactlog.core.deltalog.commit_journal_format import HEADER_BYTES, decode_file_header, scan_rounds


def find_rounds(content, header):
    """As `scan_rounds`; `header` is what the first bytes of `content` say."""
    view = memoryview(content)
    return scan_rounds(lambda size, position: view[position : position + size], len(view), header)


def end_of_rounds(content, number=1):
    """Where the last round of a file ends; behind it stand zeros for those that come."""
    header = decode_file_header(content[:HEADER_BYTES], number=number)
    return max([HEADER_BYTES, *(found.end for found in find_rounds(content, header))])
