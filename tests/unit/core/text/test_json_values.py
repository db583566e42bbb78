"""A large JSON value needs little more memory than its text, so that the limit on its length applies first."""

import tracemalloc

import pytest

from exactlog.core.text import json_values
from exactlog.core.text.decoding import InputError
from exactlog.core.text.json_values import Arrays, JsonSplitter
from tests.support.memory_peak import allocated_bytes


@pytest.mark.own_process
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
    assert splitter.feed("1], 2,\n") == [(1, f"[{chunk}{chunk}1]".encode()), (2, b"2")]


def split(text, arrays, size):
    """Return the items of a text that arrives in chunks, or the line that its error names."""
    splitter, chunks = JsonSplitter(arrays), [text[start : start + size] for start in range(0, len(text), size)]
    try:
        items = [item for chunk in chunks for item in splitter.feed(chunk)]
        return items + splitter.feed("", is_last=True)
    except InputError as error:
        return str(error).partition(" is not valid JSON")[0]


@pytest.mark.own_process
@pytest.mark.parametrize("arrays", [Arrays.DOCUMENT, Arrays.MULTILINE])
@pytest.mark.parametrize(("end", "is_valid"), [("1]", True), ("1]\n2\n", True), ("?]\n", False), ("", False)])
def test_large_value_is_not_built_when_it_ends(arrays, end, is_valid, monkeypatch):
    monkeypatch.setattr(json_values, "_LARGE_VALUE_LENGTH", 10_000)
    text = "[" + "[]," * 100_000 + end

    assert isinstance(split(text, arrays, 5_000), list) is is_valid
    if is_valid or arrays is Arrays.DOCUMENT:  # otherwise it is an array of small values
        assert allocated_bytes(lambda: split(text, arrays, 5_000)) < 10 * len(text)


@pytest.mark.parametrize("arrays", Arrays)
@pytest.mark.parametrize(
    "text",
    [
        '{"é😀": [1.5e-3, -2, true]} \n\n{"b": "\\u00e9"}{"ü": null}\n"é text"\n1234567.25e+10\n7',
        '[\n {"a": "ééé",\n  "b": -1.5},"😀😀😀😀😀😀"  ,123456789,\n[1,\n2]]\n',
        '{"a": 1}\n{"é": "ééééé",\n"b": nope}\n{"c": 3}\n',
        '{"a": 1}\n"more text" follows\n',
        '{"a": 1}\n{"never": ["ends"',
    ],
)
def test_large_values_split_as_small_ones_do_wherever_a_chunk_ends(text, arrays, monkeypatch):
    expected = split(text, arrays, len(text))
    monkeypatch.setattr(json_values, "_LARGE_VALUE_LENGTH", 3)

    for size in range(1, len(text) + 1):
        assert split(text, arrays, size) == expected, size
