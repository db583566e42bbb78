"""An unfinished JSON value needs little more memory than its text, so that the limit on its length applies first."""

import tracemalloc

from exactlog.core.text.json_values import Arrays, JsonSplitter


def test_large_unfinished_element_is_not_built_and_is_returned_when_it_ends():
    chunk = "[]," * 400_000
    splitter = JsonSplitter(Arrays.ALL)
    assert splitter.feed(f"[[{chunk}") == []

    tracemalloc.start()
    try:
        assert splitter.feed(f"{chunk}\n") == []
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak_bytes < 16 * len(chunk)
    assert splitter.feed("1], 2,\n") == [(1, f"[{chunk}{chunk}\n1]"), (2, "2")]
