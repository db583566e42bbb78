"""Seeded CSV and JSON Lines files in many notations, with a few odd cells and lines, and options to load them."""

import json
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any

_TIME_PATTERNS = (
    *("%Y-%m-%d", "%Y-%m-%dT%H:%M:%SZ", "%Y-%m-%d %H:%M:%S.%f", "%Y-%m-%dT%H:%M-03:30", "%Y-%m-%d %H:%M:%S.5+02"),
    *("%d.%m.%Y", "%m/%d/%Y %H:%M", "%d.%m.%Y %H:%M:%S", "%Y%m%d", "%d %b %Y", "%Y-%d-%m"),
)
_TIMES = (datetime(2024, 3, 30, tzinfo=UTC), datetime(2024, 10, 26, tzinfo=UTC), datetime(2050, 7, 1, tzinfo=UTC))
_NUMBERS = ("{0}", "-{0}.{1}", "{0},{1}", "{0}.{1:03}", "{0}.{1:03},5", "{0},{1:03}.5", "{0}e+1", "1700000{1:03}")
_TEXTS = ("tea", "Köln", 'a "b"', "a,b;c", "back\\slash\t\x1f\x7f", "日本", "x")
_ODD_CELLS = (
    *(
        "",
        " ",
        "\u2003",
        "NA",
        "n/a",
        "007",
        "+1",
        " 12 ",
        "\u22121",
        ".5",
        "1e400",
        "0",
        "TRUE",
        "Total",
        "a\nb",
        "\0",
    ),
    *("2024-02-30", "2024-01-01 24:00", "2024-01-01T00:00:60Z", "0001-01-01T00:00+01", "2024-01-01T00:00+24:00"),
    *("2024-10-27 02:30", "2024-03-31 02:30", "2024-01-05", "1969-12-31", "2024-01-01T00:00:00.1234567Z"),
    *("1.2.2024", "31.02.2024", "13/13/2024 1:00", "1/2/2024 3:04", "\ufeff\ufeffx"),
)
_ODD_JSON = (
    *("", " {}", "{}{}", "[1]", "7", '{"a":\n1}', '{"a":NaN}', '{"a":01}', '{"a":1,}', '{"a":"\t"}', '{"a":"\\x"}'),
    *('{"a":"\\ud800"}', '{"a":1} x', '{"a":[\n{"a":1}\n]}', '{"a":1.}', '{"a":tru}', '{"a":1e999}', '{"a" 1}', "{"),
)


def generated_file(seed: int) -> tuple[str, bytes, dict[str, Any], dict[str, Any]]:
    """Return a file's relative path and bytes, and the arguments for `LoadOptions` and `ValueFormat`."""
    random = Random(seed)
    pattern = random.choice(_TIME_PATTERNS)
    names = ["a", "at", 'é"', "d"][: random.choice((1, 2, 4, 4))]
    count = random.choice((3, 40, 90))
    columns = [_column(random, count, pattern, is_time=name == "at") for name in names]
    rows = list(zip(*columns, strict=True))
    options = {"key_field": random.choice((None, "a", "at")), "timestamp_field": random.choice((None, None, "at"))}
    folder = random.choice(("", "", "a=1/day=x/", "at=2024-01-01/n=__HIVE_DEFAULT_PARTITION__/"))
    if random.random() < 0.2:
        lines = [json.dumps(dict(zip(names, row, strict=True)), ensure_ascii=False) for row in rows]
        return f"{folder}f.jsonl", _content(random, lines, _ODD_JSON), options, {}
    options[random.choice(("infers_types", "infers_types", "infers_numbers"))] = random.random() < 0.9
    statements = {
        "nulls": random.choice((["NA"], ["", "0"], ["2024-01-05", "n/a"])),
        "time_zone": "Europe/Berlin",
        random.choice(("decimal_comma", "thousands_comma")): True,
        "date_format": random.choice((pattern, "dd.MM.yyyy")),
        "timestamp_format": random.choice((pattern, "epoch-seconds")) if options["timestamp_field"] else pattern,
    }
    stated = {name: value for name, value in statements.items() if random.random() < 0.35}
    separator = random.choice((",", ",", ";", ";", "\t", "|", ", "))
    is_quoted = random.random() < 0.2
    lines = [separator.join(_field(cell, separator, is_quoted=is_quoted) for cell in row) for row in (names, *rows)]
    rest = separator * (len(names) - 1)
    odd = (
        "",
        lines[0],
        lines[1] + separator,
        "x",
        *(cell + rest for cell in ("", "\xa0", "Total", '"a"b', 'a"b', '"')),
    )
    title = random.choice(([], [], ["Orders", ""]))
    return f"{folder}f.csv", _content(random, title + lines, odd), options, stated


def _column(random: Random, count: int, pattern: str, *, is_time: bool) -> list[str]:
    kind = random.choice(("time",) * 4 + ("number",) if is_time else ("number",) * 3 + ("time", "text", "boolean"))
    if kind == "time":
        start = random.choice(_TIMES)
        span_s = random.choice((3, 300)) * 86_400
        own = pattern if is_time else random.choice(_TIME_PATTERNS)
        cells = [f"{start + timedelta(seconds=random.randrange(2 * span_s) / 2):{own}}" for _ in range(count)]
    elif kind == "number":
        form = _NUMBERS[-1] if is_time else random.choice(_NUMBERS)
        cells = [form.format(random.randrange(30), random.randrange(1000)) for _ in range(count)]
    else:
        cells = random.choices(_TEXTS if kind == "text" else ("true", "False"), k=count)
    for _ in range(random.choice((0, 0, 1, 2))):
        cells[random.randrange(count)] = random.choice(_ODD_CELLS)
    return cells


def _field(cell: str, separator: str, *, is_quoted: bool) -> str:
    if is_quoted or not {'"', "\n", separator[0]}.isdisjoint(cell):
        return '"' + cell.replace('"', '""') + '"'
    return cell


def _content(random: Random, lines: list[str], odd: tuple[str, ...]) -> bytes:
    if random.random() < 0.5:
        lines.insert(random.randint(1, len(lines)), random.choice(odd))
    end = random.choice(("\n", "\r\n"))
    return (end.join(lines) + random.choice((end, ""))).encode(random.choice(("utf-8", "utf-8-sig", "utf-16")))
