import sys

from bench.traced_broker import BytecodeCounts


def inner(number):
    return number + 1


def outer(count):
    return list(map(inner, range(count)))  # Since Python 3.12, a comprehension would loop in this frame.


def counted(count):
    counts = BytecodeCounts()
    sys.settrace(counts.trace)
    try:
        outer(100)  # not counted, because counting has not begun
        counts.begin()
        outer(count)
    finally:
        sys.settrace(None)
    return {name.rpartition(" ")[2]: found for name, found in counts.by_function().items()}


def test_bytecodes_are_counted_per_function_after_begin():
    once, often = counted(1), counted(7)
    assert once["inner"] > 0
    assert often["inner"] == 7 * once["inner"]
    assert often["outer"] == once["outer"]
    assert set(often) >= {"inner", "outer"}
