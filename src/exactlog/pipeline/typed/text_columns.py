"""Works on the bytes of an Arrow column of text, which is faster than a kernel that visits each cell."""

from collections.abc import Iterable

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc


def content_of(cells: pa.StringArray) -> bytes:
    """Return the bytes of all cells. They may include bytes that a NULL hides."""
    if not len(cells):
        return b""
    _, offsets, content = cells.buffers()
    ends = np.frombuffer(offsets, np.int32, count=cells.offset + len(cells) + 1)
    return bytes(memoryview(content or b"")[ends[cells.offset] : ends[-1]])


def translated(cells: pa.StringArray, table: bytes) -> pa.StringArray:
    """Apply `bytes.translate` to each cell. The table may change only ASCII."""
    validity, offsets, content = cells.buffers()
    changed = pa.py_buffer(bytes(memoryview(content or b"")).translate(table))
    return pa.Array.from_buffers(pa.string(), len(cells), [validity, offsets, changed], offset=cells.offset)


def text_set(texts: Iterable[str]) -> pc.SetLookupOptions:
    """Prepare texts for `is_in`. One that is not valid Unicode, as an argument can be, matches no cell."""
    return pc.SetLookupOptions(pa.array([text.encode(errors="surrogatepass") for text in texts], pa.binary()))


def nullified(cells: pa.Array, where: pa.BooleanArray) -> pa.Array:
    return kept(cells, pc.invert(where)) if where.true_count else cells


def kept(cells: pa.Array, where: pa.BooleanArray) -> pa.Array:
    """Keep some cells, and make the others NULL.

    This needs an array of NULLs. With a scalar one, PyArrow before 24 corrupts a slice of text or bytes (GH-49410).
    """
    return pc.if_else(where, cells, pa.nulls(len(cells), cells.type))
