"""Finds the separator and the header of a CSV file, in a sample of its first lines.

The table that starts first sets the separator. A score for each separator would let a wrong one win, by skipping the
true header as a title: in `day;sum` above `1.3.;12,50`, the comma splits every line but the first. For the same reason,
a row that does not fit never selects another separator. Where two readings remain, the error names the flag that
decides.
"""

import itertools
import re
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.text.csv_doubts import FIGURE, MISSING, FigureColumns, is_blank, skip_flag
from exactlog.core.text.csv_quotes import Quoting, Row, split_rows
from exactlog.core.text.decoding import InputError

SEPARATORS: Final = "\t;,|"
LAYOUT_HINT: Final = "If the header or the separator was not recognized, set --skip-lines or --separator."
_SPLIT_HINT: Final = "If the lines above it are rows, split the file there."
_SAMPLE_ROWS: Final = 200
_ONE_COLUMN_ROWS: Final = 3
_DOUBTFUL_ROWS: Final = 10
_UNITS_ROWS_MAX: Final = 3
_SHOWN_HEADER_LENGTH_MAX: Final = 200
_DECLARATION: Final = re.compile(r'"?sep=([^"\n])"?\n?')  # Excel's way to state the separator
_NUMBER: Final = re.compile(r"\s*[-+]?([0-9]+([.,][0-9]+)*|\.[0-9]+)([eE][-+]?[0-9]+)?\s*")
_RULE: Final = re.compile(r"[-=:\s]*")
_YEAR: Final = re.compile(r"(19|20)[0-9][0-9]")
_CODED: Final = re.compile(r"[0-9@]|://")
"""Occurs in numbers, dates, ids and addresses."""
_VALUE_KINDS: Final = re.compile(
    r"(?P<date>\W?[0-9]+([-/.:])[0-9]+\2[0-9])|(?P<mail>\S+@\S+\.\w+$)|(?P<url>\w+://)|(?P<id>[-0-9a-fA-F]{32,}$)"
)


class CsvOptions(Struct, frozen=True, kw_only=True):
    """How a CSV file is written. None selects detection.

    Attributes:
        skip_lines: the number of lines above the header, or with `columns`, above the first row.
        allows_short_rows: whether a row's missing last cells are empty. A cut file looks the same.
        allows_duplicate_columns: whether the second column called `name` becomes `name_2` without a message.
        columns: the names of the columns, if the file has no header.
        skip_footer: the number of lines below the table, without the empty ones at the end.
        doubtful_rows: `keep` reads a row that looks like totals, units or a note as data. None rejects it.
        skip_matching: the patterns of the rows to leave out.
    """

    separator: str | None = None
    skip_lines: int | None = None
    allows_short_rows: bool = False
    allows_duplicate_columns: bool = False
    columns: tuple[str, ...] = ()
    quoting: Quoting | None = None
    skip_footer: int = 0
    doubtful_rows: Literal["keep"] | None = None
    skip_matching: tuple[str, ...] = ()

    def skips(self, text: str) -> bool:
        """Return whether a pattern matches the whole text of a row."""
        return any(re.fullmatch(pattern, text.removesuffix("\n")) for pattern in self.skip_matching)


class CsvLayout(Struct, frozen=True):
    """The shape of a CSV file.

    Attributes:
        first_line: the number of the table's first line, counted from 1. The lines above it are titles or blank.
        columns: the names, without surrounding spaces. A column without a name is called `_cN`, as in Spark.
        has_spaces: whether a space follows each separator.
        header: the names as a repeat of the header has them. In `columns`, a repeated name has a suffix.
        has_header: whether the first line has the names. Otherwise the user has stated them.
        units: what the lines below the header look like, by number, if they may be units or a second header.
        width_hint: the likely reason why rows have another width, if the first rows show one.
    """

    separator: str
    first_line: int
    columns: tuple[str, ...]
    has_spaces: bool
    header: tuple[str, ...]
    has_header: bool = True
    units: dict[int, str] = {}
    width_hint: str | None = None


def find_layout(
    lines: list[str], options: CsvOptions, *, is_last: bool, prefers_tabs: bool = False
) -> CsvLayout | None:
    """Return the layout, or None if it takes more lines. Raises `InputError` if it is in doubt."""
    if lines and (declared := _DECLARATION.fullmatch(lines[0])):
        lines, options = ["\n", *lines[1:]], replace(options, separator=options.separator or declared[1])
    separator, rows = _find_table(lines, options, prefers_tabs=prefers_tabs)
    if not (is_last or (rows and (options.columns or _is_settled(rows)))):
        return None
    if options.skip_lines:
        _reject_skipped_rows(lines[: options.skip_lines], separator, rows, options)
    if not rows:
        return None
    first, *data = rows
    width = len(options.columns) or _width(rows)
    has_spaces = first.has_spaces(width)
    if options.columns:
        return CsvLayout(separator, first.line, options.columns, has_spaces, options.columns, has_header=False)
    if options.skip_lines is None:
        above = _sample(lines[: first.line - 1], separator, 0, options)
        titles = [row for row in above if not _DECLARATION.fullmatch(row.text)]
        _reject_narrower_table(titles, rows)
        _reject_doubtful_header(titles[-1] if titles and titles[-1].next_line == first.line else None, separator, rows)
    if width == 1 and options.separator is None:
        _reject_spaced_table(lines, options)
    names = [cell.strip().strip('"') if has_spaces else cell.strip() for cell in first.cells[:width]]
    return CsvLayout(
        separator,
        first.line,
        _column_names(names, taken=() if options.allows_duplicate_columns else names),
        has_spaces,
        tuple(names),
        units=_find_units(data),
        width_hint=_width_hint(first, data),
    )


def _find_table(lines: list[str], options: CsvOptions, *, prefers_tabs: bool = False) -> tuple[str, list[Row]]:
    """Return the separator, and the sampled rows from the header on."""
    has_titles = options.skip_lines is None and not options.columns
    tables = {}
    for separator in options.separator or SEPARATORS:
        rows = list(itertools.islice(_sample(lines, separator, options.skip_lines or 0, options), _SAMPLE_ROWS))
        tables[separator] = _without_titles(rows) if has_titles else rows
    split = {separator: rows for separator, rows in tables.items() if rows and len(rows[0].cells) > 1}
    if options.columns:
        named = {separator: rows for separator, rows in split.items() if rows[0].fits(len(options.columns))}
        split = named if named or len(options.columns) == 1 else split
    starts = {separator: rows[0].line for separator, rows in split.items() if _is_table(rows)}
    # If no separator gives a table, the first line decides alone, and its rows are short or missing.
    found = {each: split[each] for each, line in starts.items() if line == min(starts.values())} or split
    if prefers_tabs and ("\t" in starts or "\t" in found):
        return "\t", tables["\t"]
    chosen = _only_separator(found) if found else options.separator or ","  # Without any, the file has one column.
    return chosen, tables[chosen]


def _only_separator(tables: dict[str, list[Row]]) -> str:
    """Choose among the separators whose tables start in the same line. Raises `InputError` if two may be right."""
    whole = {each: rows for each, rows in tables.items() if not _cuts_quotes(rows[:1])}
    widths = {separator: _width(rows) for separator, rows in (whole or tables).items()}
    widest = max(widths, key=widths.__getitem__)
    for other, width in widths.items():
        header, *data = tables[other]
        is_cut = _cuts_quotes(data) and not _cuts_quotes(tables[widest])
        if other != widest and (width == widths[widest] or (data and not is_cut and all(r.fits(width) for r in data))):
            raise InputError(
                f"line {header.line} and the rows below it can be split at {widest!r} or at {other!r}",
                hint=f"Pass --separator {widest!r} or --separator {other!r}.",
            )
    return widest


def _cuts_quotes(rows: Sequence[Row]) -> bool:
    """Return whether a cell has half a pair of quotes, as when a wrong separator splits a quoted cell."""
    return any(cell.count('"') % 2 for row in rows for cell in row.cells)


def _width(rows: list[Row]) -> int:
    return min(len(rows[0].cells), max(row.extent for row in rows))


def _is_table(rows: list[Row]) -> bool:
    """Return whether the separator splits the header, the row below it and most others."""
    is_split = [len(row.cells) > 1 for row in rows]
    return is_split[:2] == [True, True] and 2 * sum(is_split) > len(rows)


def _is_settled(rows: list[Row]) -> bool:
    """Return whether these rows are enough to fix the layout. Rows with one cell may still turn out to be titles."""
    if rows[0].extent > 1:
        return len(rows) > 1
    has_separator = any(len(row.cells) > 1 or not set(SEPARATORS).isdisjoint(row.cells[0]) for row in rows)
    return len(rows) >= (_DOUBTFUL_ROWS if has_separator else _ONE_COLUMN_ROWS)


def _sample(lines: list[str], separator: str, skipped: int, options: CsvOptions) -> Iterator[Row]:
    """Yield the rows that are neither blank nor left out by a pattern."""
    is_below_blank = False
    for row in split_rows(lines[skipped:], skipped + 1, separator, options.quoting):
        if row.is_empty(len(options.columns)):
            is_below_blank = True
        elif not options.skips(row.text):
            row.is_below_blank, is_below_blank = is_below_blank, False
            yield row


def _without_titles(rows: list[Row]) -> list[Row]:
    """Drop the leading rows that are clearly not the header. A doubtful row stays, so that no data is dropped."""
    extents = Counter(row.extent for row in rows if row.extent > 1)
    if not extents:
        return rows
    usual = max(extents, key=lambda extent: (extents[extent], extent))
    start = 0
    while start + 1 < len(rows) and _is_title(rows[start:], usual):
        start += 1
    return rows[start:] if _is_table(rows[start:]) else rows


def _is_title(rows: list[Row], usual_extent: int) -> bool:
    row, following, *data = rows
    if "" in row.cells[1:usual_extent] and all(following.cells[:usual_extent]) and _labels(following, data):
        return True  # merged cells that group the columns
    if row.extent < usual_extent:
        is_prose = row.cells[0].startswith("#") or any(cell.startswith(" ") for cell in row.cells[1:])
        return row.extent == 1 or following.is_below_blank or is_prose or 2 * row.extent <= usual_extent
    # A title as wide as the table shows only in the row after it, which has names above the columns of numbers.
    return following.is_below_blank and bool(_labels(following, data)) and not data[0].is_below_blank


def _labels(row: Row, data: Sequence[Row]) -> list[str]:
    """Return the words that `row` has above the columns of numbers in `data`, or none if it has a number there."""
    above = [
        label
        for index, label in enumerate(row.cells)
        if data and all(_NUMBER.fullmatch("".join(other.cells[index : index + 1])) for other in data)
    ]
    return [] if any(map(_NUMBER.fullmatch, above)) else [each for each in above if not MISSING.fullmatch(each)]


def _find_units(data: Sequence[Row]) -> dict[int, str]:
    """Find the leading rows of units. Data loggers write several, such as `W/m2` above `Avg`.

    A database's shell, such as sqlcmd, underlines the header instead. Short dashes can also be missing values.
    """
    if data and all(map(_RULE.fullmatch, data[0].cells)) and any(len(cell.strip()) > 2 for cell in data[0].cells):
        return {data[0].line: "the header's underline"}
    for count in range(min(_UNITS_ROWS_MAX, len(data) // 2), 0, -1):
        if all(_is_units(row, data[count:]) for row in data[:count]):
            return {row.line: "units or a second header" for row in data[:count]}
    return {}


def _is_units(row: Row, data: Sequence[Row]) -> bool:
    """One word above numbers can be an odd value, unless its row also has a gap."""
    return len(_labels(row, data)) > (0 if "" in row.cells else 1)


def _reject_narrower_table(titles: list[Row], rows: list[Row]) -> None:
    """Raise `InputError` if the lines above the header may be the start of a table that gained columns.

    A plain title also has several lines of one cell. Those need more evidence: a column's name, or several figures.
    """
    header = rows[0]
    lines = titles[:1] + [row for row in titles[1:] if not row.text.startswith("#")]  # Only a header can be a comment.
    extents = [row.extent for row in lines if row.extent > 1]
    widths = [len(row.cells) for row in lines if 1 < len(row.cells) < header.extent]
    has_name = any(row.cells[0].strip() and row.cells[0] in header.cells for row in lines[:-1])
    has_figures = sum(bool(FIGURE.fullmatch(row.cells[0])) for row in lines) > 1
    if has_name or has_figures or any(len(set(each)) < len(each) for each in (extents, widths)):
        hint = _title_hint(header)
        if _is_data(rows):
            hint = (
                f"Line {header.line} looks like a row. If the table gains columns there, add their names to its header "
                f"and pass --allow-short-rows. --skip-lines {header.line - 1} would drop all lines above it."
            )
        raise InputError(f"the lines above line {header.line} may be a title, or a table with fewer columns", hint=hint)


def _title_hint(header: Row) -> str:
    return f"If the header is in line {header.line}, below a title, pass --skip-lines {header.line - 1}. {_SPLIT_HINT}"


def _reject_doubtful_header(title: Row | None, separator: str, rows: list[Row]) -> None:
    """Raise `InputError` if the header may be a row of data, which would be lost, as would the `title` just above."""
    header, columns, is_proven = rows[0], _columns_of(rows), _has_proven_header(rows)
    skipped, title_width = header.line - 1, len(title.cells) if title and not title.text.startswith("#") else 0
    hint = (
        f"If it is the header, pass --skip-lines {skipped}. If the file has no header, pass "
        f"{f'--skip-lines {skipped} and ' if skipped else ''}--columns with {_width(rows)} name(s)."
    )
    one_column = ""
    words = header.cells[0].split()
    has_spaced_numbers = len(columns) == 1 < len(words) and all(map(_NUMBER.fullmatch, words))
    if title_width == 1 < len(columns):
        one_column = f"If the file has one column, pass --separator '{'|' if separator == ';' else ';'}'. "
    elif has_spaced_numbers:
        one_column = "If single spaces separate its cells, pass --separator ' '. Convert aligned columns to CSV first. "
    for name, cells in columns:
        if has_spaced_numbers or _resembles(name, cells) or (name in cells and not is_proven):
            hint = one_column + ((title and title_width + 1 == len(columns) and _width_hint(title, rows)) or hint)
            raise InputError(f"line {header.line} looks like data, not a header: it has {name!r}", hint=hint)
    if 0 < title_width < len(columns) and not is_proven:
        raise InputError(f"line {header.line} may be the header below a title, or data", hint=one_column + hint)


def _reject_skipped_rows(above: list[str], separator: str, rows: list[Row], options: CsvOptions) -> None:
    """Raise `InputError` if `skip_lines` costs a row: one of the skipped lines, or the one that becomes the header."""
    if not rows:
        separator, wide = _find_table(above, replace(options, skip_lines=None))
        lost = wide[-1] if _is_table(wide) and not options.columns else None
    else:
        width = len(options.columns) or _width(rows)
        wide = [row for row in _sample(above, separator, 0, options) if row.extent == width]
        if options.columns:
            wide = [row for row in wide if _is_data([row, *rows])]
            lost = next(iter(wide), None)
        else:
            may_skip_header = width > 1 and above[-1].strip() and any(_may_name(row, rows[0]) for row in wide)
            is_below_header = may_skip_header and not _has_proven_header(rows)
            lost = rows[0] if is_below_header or (wide and _is_data(rows)) else None
    if lost is not None:
        flags = " ".join(skip_flag(row.text, separator, is_like_rows=True) for row in wide[:_DOUBTFUL_ROWS])
        raise InputError(
            f"--skip-lines would lose line {lost.line}, which may be a row",
            hint="If this file has fewer lines above its table, lower that flag or leave it out. If the skipped lines "
            f"are not part of the table, also pass {flags}.",
        )


def _may_name(row: Row, below: Row) -> bool:
    """Return whether a line may be the header of a row. A title has a date or a number, or spaces that rows lack."""
    names = row.cells[: row.extent]
    is_prose = row.has_spaces(row.extent) and not below.has_spaces(row.extent)
    return all(names) and not is_prose and not any(map(FIGURE.fullmatch, names))


def _is_data(rows: list[Row]) -> bool:
    """Return whether the first row has values like those below it."""
    figures = FigureColumns(range(len(rows[0].cells)), (row.cells for row in rows[1:]))
    return figures.may_be_row(rows[0].cells) and any(_resembles(*each) for each in _columns_of(rows))


def _reject_spaced_table(lines: list[str], options: CsvOptions) -> None:
    """Raise `InputError` if spaces split the only column into names above numbers."""
    first = (options.skip_lines or 0) + 1
    sample = [line.strip() + "\n" for line in lines[first - 1 : first + _SAMPLE_ROWS]]
    rows = [row for row in split_rows(sample, first, " ", options.quoting, has_spaces=True) if not is_blank(row.cells)]
    ((width, count),) = Counter(len(row.cells) for row in rows).most_common(1) or [(0, 0)]
    table = [row for row in rows if len(row.cells) == width]
    is_regular = count == len(rows) or count > max(2, len(rows) / 2)
    if width > 1 and is_regular and _labels(table[0], table[1:]):
        raise InputError(
            f"line {table[0].line} and the rows below it are one column, or {width} that spaces separate",
            hint="If single spaces separate the cells, pass --separator ' '. Convert aligned columns to CSV first. "
            "If the file has one column, pass --separator ','.",
        )


def _columns_of(rows: list[Row]) -> list[tuple[str, list[str]]]:
    """Return each name of the first row, with the cells below it that are not empty."""
    header, *data = rows
    others = [row.cells for row in data if row.cells != header.cells]
    return [
        (name.strip(), [cell for cells in others if (cell := "".join(cells[index : index + 1]).strip())])
        for index, name in enumerate(header.cells)
    ]


def _has_proven_header(rows: list[Row]) -> bool:
    return bool(_labels(rows[0], rows[1:])) or any(_names_values(*each) for each in _columns_of(rows))


def _names_values(name: str, cells: list[str]) -> bool:
    """Return whether a plain word stands above numbers, dates or ids."""
    values = [cell for cell in cells if not MISSING.fullmatch(cell)]
    return bool(values) and not (_CODED.search(name) or MISSING.fullmatch(name)) and all(map(_CODED.search, values))


def _resembles(name: str, cells: list[str]) -> bool:
    """Return whether a name is a number, or has the form of its column's values, such as that of a date."""
    if _YEAR.fullmatch(name):
        return bool(cells) and all(map(_YEAR.fullmatch, cells))
    if _NUMBER.fullmatch(name):
        return True
    if not cells:
        return _VALUE_KINDS.match(name) is not None
    return _CODED.search(name) is not None and _form(name) in map(_form, cells)


def _form(cell: str) -> str | None:
    kind = _VALUE_KINDS.match(cell)
    return re.sub(r"[0-9]+", "9", cell) if kind is None else kind.lastgroup


def _width_hint(header: Row, data: Sequence[Row]) -> str | None:
    """Explain a header whose width most rows do not have.

    The reader cannot add a missing name itself, because an unquoted decimal comma in each row looks the same.
    """
    counts, width = Counter(len(row.cells) for row in data), len(header.cells)
    usual = max(counts, key=counts.__getitem__, default=width)
    rows = [row for row in data if len(row.cells) == usual]
    if usual != width and _labels(rows[0], rows[1:]):
        return _title_hint(rows[0])
    if len(counts) != 1 or _width(rows) <= width:
        return None
    names, skip = _column_names(["row", *map(str.strip, header.cells)], taken=()), f"--skip-lines {rows[0].line - 1}"
    listed = shlex.quote(",".join('"' + name.replace('"', '""') + '"' if "," in name else name for name in names))
    if usual > len(names) or len(listed) > _SHOWN_HEADER_LENGTH_MAX:
        return f"If the header lacks names, pass {skip} and --columns with {_width(rows)} names."
    return f"If the first column holds row names, which R writes without a column name, pass {skip} --columns {listed}"


def _column_names(names: Sequence[str], *, taken: Sequence[str]) -> tuple[str, ...]:
    """Name the unnamed columns, but not as one of `taken`. Add the first unused of `_2`, `_3`... to each repeat."""
    named = [name or _default_name(index, taken) for index, name in enumerate(names)]
    used, suffixes = set(named), dict[str, Iterator[int]]()
    for index, name in enumerate(named):
        if name in suffixes:
            named[index] = next(f"{name}_{suffix}" for suffix in suffixes[name] if f"{name}_{suffix}" not in used)
        suffixes.setdefault(name, itertools.count(2))
    return tuple(named)


def _default_name(index: int, taken: Sequence[str]) -> str:
    name = f"_c{index}"
    while name in taken:
        name += "_2"
    return name
