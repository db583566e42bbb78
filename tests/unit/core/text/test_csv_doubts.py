"""A CSV file gives its rows, or an error that names the flag with which it does."""

import shlex

import pytest

from exactlog.core.text import csv_totals
from exactlog.core.text.csv_layout import CsvOptions
from exactlog.core.text.csv_rows import CsvReader
from exactlog.core.text.decoding import InputError
from tests.unit.core.text.test_readers import csv_reader, feed

SPARK = 'id,path\n1,C:\\tmp\\x\n2,"C:\\\\a, b"\n'


def cells(text, size=None, **options):
    return [list(row.values()) for _, row in feed(csv_reader(**options), text, size)]


def hinted_patterns(text, size=None, **options):
    """Paste the patterns of each error's hint into the options, until the text is read."""
    patterns = ()
    for _ in range(5):
        try:
            cells(text, size, **options, skip_matching=patterns)
        except InputError as error:
            flags = error.hint[error.hint.index("--skip-matching") :].partition(". If they")[0].removesuffix(".")
            patterns += tuple(shlex.split(flags)[1::2])
        else:
            return patterns
    raise AssertionError(f"the hints do not help: {patterns}")


def cells_after_hints(text, size=None, **options):
    patterns = hinted_patterns(text, size, **options)
    assert patterns
    return cells(text, size, **options, skip_matching=patterns)


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    ("text", "rows"),
    [
        (
            "day;text;sum\n3.3.;rent;-640,00;\n4.3.;pay;2100,50;\n",
            [["3.3.", "rent", "-640,00"], ["4.3.", "pay", "2100,50"]],
        ),
        ("id;tags\n1;a,b,c\n2;d,e,f\n", [["1", "a,b,c"], ["2", "d,e,f"]]),
        ('day;"sum, net"\nmon;"1,5"\n', [["mon", "1,5"]]),
        ('day;sum, net;n\nmon;"1,5";2\n', [["mon", "1,5", "2"]]),
        ("name,n\nAnn Lee,\n\n2025-03-01 10:00,\n", [["Ann Lee", ""], ["2025-03-01 10:00", ""]]),
        ("name,n\nBo,1\n\nAnn Lee,2\nNote: x,3\n", [["Bo", "1"], ["Ann Lee", "2"], ["Note: x", "3"]]),
        ("text\nhi\n\nNote: call me\n", [["hi"], ["Note: call me"]]),
        ("land,2024,2025\nno,5,7\n", [["no", "5", "7"]]),
        ("land,1/22/20,Q1\nno,5,7\n", [["no", "5", "7"]]),
        ("n,kind\n1,kind\n", [["1", "kind"]]),
        ("id,note,n\na,,NA\nb,x,1\n", [["a", "", "NA"], ["b", "x", "1"]]),
        ("id,note,n\na,,1e-5\nb,x,1\n", [["a", "", "1e-5"], ["b", "x", "1"]]),
        ("word,kind\ntotal,noun\n", [["total", "noun"]]),
        ('id,path\n1,"\\\\host\\a, b"\n', [["1", "\\\\host\\a, b"]]),
        ('id,json,b\n1,"{""a"":1}","\\\\"\n', [["1", '{"a":1}', "\\\\"]]),
        ('id,address\n1,"1 Main St\nRye, NY"\n', [["1", "1 Main St\nRye, NY"]]),
        ('id\ttext\n1\t"a\nb"\n2\t"c, d"\n', [["1", "a\nb"], ["2", "c, d"]]),
        ('"id"\t"text"\n1\t"a"\n', [["1", "a"]]),
    ],
)
def test_ordinary_file_needs_no_flag(text, rows, size):
    assert cells(text, size) == rows


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    ("text", "flag", "options", "rows"),
    [
        ("a;b,c\nx;1,5\n", "--separator ';'", {"separator": ";"}, [["x", "1,5"]]),
        ("a;b,c\nx;1,5\n", "--separator ','", {"separator": ","}, [["x;1", "5"]]),
        ("genres\nA|B\nC|D\n", "--separator ';'", {"separator": ";"}, [["A|B"], ["C|D"]]),
        ("Staff\nname,city\nAnn,Oslo\n", "--skip-lines 1", {"skip_lines": 1}, [["Ann", "Oslo"]]),
        ("id,Q1\nx,Q2\n", "--skip-lines 0", {"skip_lines": 0}, [["x", "Q2"]]),
        ("a,b\nx,1\n\nSource: us\nDraft\n\n", "--skip-footer", {"skip_footer": 2}, [["x", "1"]]),
        ("a,b\nx,1\n,\nOwn survey,\n", "--skip-matching 'Own survey,'", {"skip_matching": ("Own.*",)}, [["x", "1"]]),
        ("a,b\nx,1\nNote: all,\n in tons,\n", "--skip-matching", {"skip_matching": ("Note.*", " in.*")}, [["x", "1"]]),
        ("a,b\nx,1\n\nAnn Lee,\n", "--doubtful-rows keep", {"doubtful_rows": "keep"}, [["x", "1"], ["Ann Lee", ""]]),
        ("1.5 2\n3 4\n", "--separator ' '", {"separator": " ", "columns": ("a", "b")}, [["1.5", "2"], ["3", "4"]]),
        ("a,b\nx,1\nTotal,1", "--skip-matching 'Total,(", {"skip_matching": ("Total,1",)}, [["x", "1"]]),
        ("a,b\nx,1\nTotal,1\n", "--doubtful-rows keep", {"doubtful_rows": "keep"}, [["x", "1"], ["Total", "1"]]),
        (SPARK, "--quoting backslash", {"quoting": "backslash"}, [["1", r"C:\tmp\x"], ["2", r"C:\a, b"]]),
        (SPARK, "--quoting double", {"quoting": "double"}, [["1", r"C:\tmp\x"], ["2", r"C:\\a, b"]]),
        (
            'a,b\nx,"\\"hi\\",\n\\t"\ny,""\n',
            "--quoting backslash",
            {"quoting": "backslash"},
            [["x", '"hi",\n\\t'], ["y", ""]],
        ),
        (
            'a\tb\n1\t"Best\n2\tok\n3\t27"\n',
            "--quoting none",
            {"quoting": "none"},
            [["1", '"Best'], ["2", "ok"], ["3", '27"']],
        ),
        ('a\tb\n1\t"Heroes"\n', "--quoting none", {"quoting": "none"}, [["1", '"Heroes"']]),
        ('a\tb\n1\t"Heroes" live\n', "--quoting none", {"quoting": "none"}, [["1", '"Heroes" live']]),
    ],
)
def test_doubtful_file_is_rejected_and_read_with_the_flag_that_the_error_names(text, flag, options, rows, size):
    with pytest.raises(InputError) as caught:
        cells(text, size)

    assert flag in caught.value.hint
    assert cells(text, size, **options) == rows


@pytest.mark.parametrize(
    "rows",
    [
        [["ann", "2025-03-01"], ["bo", "2025-03-02"]],
        [["ann", "2025-03-01"]],
        [["NA", "open"], ["5", "open"]],
        [["ann", "ann@example.org"], ["bo", "b@example.com"]],
        [["2025-03-01 10:00:00 INFO up", "x"], ["2025-03-01 10:00:07 WARN slow disk", "y"]],
        [["ann", "3f2b8c1e-0d4a-4b7e-9a11-5c6d7e8f9a0b"], ["bo", "aa2b8c1e-1111-4b7e-9a11-00007e8f9a0b"]],
        [["ann", "A-17"], ["bo", "A-4"]],
        [["ann", "1999"], ["bo", "2001"]],
    ],
)
def test_first_row_that_resembles_its_column_is_rejected_until_the_columns_are_named(rows):
    text = "".join(",".join(row) + "\n" for row in rows)

    with pytest.raises(InputError, match="line 1 looks like data") as caught:
        cells(text)

    assert "--columns with 2 " in caught.value.hint
    assert cells(text, columns=("a", "b")) == cells(text, 1, columns=("a", "b")) == rows


@pytest.mark.parametrize("units", [",EUR", "m,kg"])
def test_row_of_units_is_rejected_until_it_is_skipped_or_kept(units):
    text = f"a,b\n{units}\n1,2\n"

    with pytest.raises(InputError, match="line 2 looks like units"):
        cells(text)

    assert cells_after_hints(text) == [["1", "2"]]
    assert cells(text, doubtful_rows="keep") == [units.split(","), ["1", "2"]]


def test_several_rows_of_units_are_rejected_until_they_are_skipped():
    text = "t,flux\ns,W/m2\nmin,Avg\n1,2\n3,4\n"

    with pytest.raises(InputError, match="line 2 looks like units"):
        cells(text)

    assert cells_after_hints(text) == [["1", "2"], ["3", "4"]]


@pytest.mark.parametrize(
    ("text", "flags", "options"),
    [
        ("site,lat,lon,zone\nRye,41,-73,EST\nday,low,high\n1,2,3\n4,5,6\n", "--skip-lines 2.", {"skip_lines": 2}),
        ("day,low\n1,2,3,\n4,5,6,\n", "--skip-lines 1 and --columns", {"skip_lines": 1, "columns": ("a", "b", "c")}),
    ],
)
def test_hint_for_a_header_that_most_rows_do_not_fit_begins_with_the_flags_that_fit(text, flags, options):
    with pytest.raises(InputError) as caught:
        cells(text)

    assert caught.value.hint.partition("pass ")[2].startswith(flags)
    assert cells(text, **options) == [["1", "2", "3"], ["4", "5", "6"]]


@pytest.mark.parametrize("header", ["day;text;sum", "day;text;sum, net"])
def test_row_that_does_not_fit_never_selects_another_separator(header):
    with pytest.raises(InputError):
        cells(f"{header}\nmon;tea;1,5\ntue;2,5\nwed;tea;3,5\n")


@pytest.mark.parametrize(
    ("text", "options", "rows"),
    [
        ("3.3.;rent;-640,00\n", {"columns": ("a", "b", "c")}, [["3.3.", "rent", "-640,00"]]),
        ("x|y\nz|w\n", {"columns": ("a",)}, [["x|y"], ["z|w"]]),
        ("a\nx\n", {"columns": ("a",)}, [["x"]]),
        ("old,names\nx, y\n", {"columns": ("a", "b"), "skip_lines": 1}, [["x", "y"]]),
        ("a,b\nx,y\n", {"skip_footer": 5, "skip_matching": ("x,y",)}, []),
        ("a,b\n", {"skip_footer": 5}, []),
    ],
)
def test_stated_columns_and_footer_decide_the_table(text, options, rows):
    assert cells(text, **options) == rows


ORDERS = "id,item,price\n1,tea,4.50\n2,cup,9\n"
TWO_ORDERS = [["1", "tea", "4.50"], ["2", "cup", "9"]]
PRICES = "item,note,price\ntea,hot,4.50\ncup,red,9\n"
CONTACTS = "name,city,mail\nAnn Lee,Oslo,none\n"


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    ("text", "options", "line"),
    [
        (ORDERS + "3,pot,12\n", {"skip_footer": 1}, 4),
        (ORDERS + "3,pot,12\n", {"skip_footer": 1, "doubtful_rows": "keep"}, 4),
        (ORDERS + "3,pot,12\nExported by the shop\n", {"skip_footer": 2}, 4),
        (ORDERS + "3,pot,\n", {"skip_footer": 1}, 4),
        (ORDERS + "3a,pot,NA\n", {"skip_footer": 1}, 4),
        (ORDERS + "3,pot\n", {"skip_footer": 1, "allows_short_rows": True}, 4),
        (ORDERS, {"skip_footer": 2}, 2),
        (ORDERS, {"skip_footer": 3}, 2),
        (PRICES + "Razem,,13.50\n", {"skip_footer": 1}, 4),
        (PRICES + "Max,,13.50\n", {"skip_footer": 1}, 4),
        ('n\n1\n""\n', {"skip_footer": 1}, 3),
        (PRICES + "Total,Paris,13.50\n", {"skip_footer": 1}, 4),
        ("item,n\ntea,\ncup,2\npot,\n", {"skip_footer": 1}, 4),
        (CONTACTS + "Bob Smith,,\n", {"skip_footer": 1}, 3),
        ("name\nAnn\nBob\n", {"skip_footer": 1}, 3),
        (ORDERS, {"skip_lines": 1}, 2),
        (ORDERS, {"skip_lines": 2}, 3),
        (ORDERS, {"skip_lines": 9}, 3),
        (CONTACTS + "Bob,Rome,none\n", {"skip_lines": 1}, 2),
        ("name, city\nAnn, Oslo\nBob, Rome\n", {"skip_lines": 1}, 2),
        ("# name,city\nAnn,Oslo\nBob,Rome\n", {"skip_lines": 1}, 2),
        ("1,tea\n2,cup\n3,pot\n", {"skip_lines": 1, "columns": ("id", "item")}, 1),
    ],
)
def test_count_of_lines_leaves_out_a_possible_row_only_if_it_matches_a_pattern(text, options, line, size):
    with pytest.raises(InputError, match=f"would lose line {line}, "):
        cells(text, size, **options)

    reader = csv_reader(**options, skip_matching=hinted_patterns(text, size, **options))
    assert line not in [number for number, _ in feed(reader, text, size)]


def test_pattern_for_a_footer_that_looks_like_the_rows_fits_no_other_figures():
    assert cells_after_hints("a,b\n1,2\n3,4\n4,6\n", skip_footer=1) == [["1", "2"], ["3", "4"]]
    assert hinted_patterns(PRICES + "Razem,,13.50\n", skip_footer=1) == ('Razem,,(-?[0-9.]+|"-?[0-9.,]+")',)


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    ("text", "options", "count", "left_out"),
    [
        (ORDERS + "Exported by the shop\n\nAll prices in EUR\n", {"skip_footer": 3}, 2, [4, 6]),
        (ORDERS + "Summe,,13.50\n", {"skip_footer": 1}, 2, [4]),
        (ORDERS + ",,13.50\n", {"skip_footer": 1}, 2, [4]),
        (ORDERS + "2,,\n", {"skip_footer": 1}, 2, [4]),
        (PRICES + "Total,,13.50\n", {"skip_footer": 1}, 2, [4]),
        (PRICES + "Total,,13.50\nAverage,,6.75\n", {"skip_footer": 2}, 2, [4, 5]),
        (PRICES + "Exported by the shop,,\n", {"skip_footer": 1}, 2, [4]),
        (CONTACTS + "\nExported by the shop,,\n", {"skip_footer": 1}, 1, [4]),
        ("name\nAnn\nSource: us\n", {"skip_footer": 1}, 1, [3]),
        ("Orders\n" + ORDERS, {"skip_lines": 1}, 2, [1]),
        ("a,b,c\n" + ORDERS, {"skip_lines": 1}, 2, [1]),
        (",GDP,GDP\nland,2024,2025\nno,5,7\n", {"skip_lines": 1}, 1, [1]),
        (ORDERS, {"skip_lines": 1, "columns": ("a", "b", "c")}, 2, [1]),
        ("No orders today\n", {"skip_lines": 1}, 0, []),
        ("Exported,2025-01-01\nname,city\nAnn,Oslo\n", {"skip_lines": 1}, 1, [1]),
        ("Staff, all offices\nname,city\nAnn,Oslo\n", {"skip_lines": 1}, 1, [1]),
        ("Account,123\nday,amount\n", {"skip_lines": 1}, 0, [1]),
        ("Report,January\n\nid,amount\n", {"skip_lines": 2}, 0, [1]),
        (ORDERS + "Total,EUR,13.50\nExported on 5 January,,\nDraft,,\n", {"skip_matching": ("[A-Z].*",)}, 2, [4, 5, 6]),
        ("# a, b\n" + ORDERS + "# c\n", {"skip_matching": ("#.*",), "skip_lines": 0}, 2, [1, 5]),
        (ORDERS + "Sum,,1\n3,pot,12\n", {"skip_footer": 1, "skip_matching": ("Sum.*", "3.*")}, 2, [4, 5]),
    ],
)
def test_flag_leaves_out_and_names_the_lines_that_differ_from_the_rows(text, options, count, left_out, size):
    notes = []
    reader = csv_reader(notes.append, **options)

    assert len(feed(reader, text, size)) == count
    assert reader.left_out == left_out
    assert all(f"left out line {line}: " in note for line, note in zip(left_out, notes, strict=True))


@pytest.mark.parametrize("row", ["Ann,12a,", "2025-01-01,ERR,FAIL", ",<0.5,<0.1", ",W/m2,1/s", "-,%,", "-,[m],(kg)"])
def test_first_row_that_may_be_units_is_kept_or_left_out_as_the_hint_says(row):
    text = f"a,b,c\n{row}\nBo,1,2\n"

    assert cells(text, doubtful_rows="keep") == [row.split(","), ["Bo", "1", "2"]]
    assert cells_after_hints(text) == [["Bo", "1", "2"]]


def test_hint_that_keeps_a_first_row_also_says_how_to_leave_out_a_total():
    text = "name,house,floor\nAnn,12a,\nBo,3,\nTotal,3,\n"

    with pytest.raises(InputError, match="line 2 looks like units") as caught:
        cells(text)

    assert "--doubtful-rows keep, and --skip-footer" in caught.value.hint
    assert cells(text, doubtful_rows="keep", skip_footer=1) == [["Ann", "12a", ""], ["Bo", "3", ""]]


def test_first_line_of_a_data_logger_is_skipped_although_units_follow_the_header():
    text = "TOA5,roof,4711\nTIMESTAMP,RECORD,T\nTS,RN,degC\n,,Avg\n10:00,1,2.5\n10:10,2,3\n"

    assert cells_after_hints(text, skip_lines=1) == [["10:00", "1", "2.5"], ["10:10", "2", "3"]]


def test_lines_beyond_the_limit_are_counted_but_not_named():
    notes = []
    reader = csv_reader(notes.append, skip_matching=("Subtotal,1",))

    assert len(feed(reader, "item,n\n" + "tea,1\nSubtotal,1\n" * 25)) == 25
    assert (len(reader.left_out), reader.left_out_count, notes[-1]) == (20, 25, "5 more line(s) were left out")


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize("notes", ["Exported on 5 January,,\n", "Draft,,\nUnchecked,,\n\n"])
def test_lone_text_below_a_column_of_numbers_is_doubtful_at_the_end(notes, size):
    with pytest.raises(InputError, match="line 4 looks like a note"):
        cells(ORDERS + notes, size)

    assert cells_after_hints(ORDERS + notes, size) == TWO_ORDERS
    assert cells(ORDERS + notes, size, doubtful_rows="keep")[2] == [notes.partition(",")[0], "", ""]


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    ("table", "totals"),
    [
        (ORDERS, ",,13.50\n"),
        (PRICES, ",,13.50\n,,6.75\n"),
        (PRICES, ',,"13,50 €"\n'),
        (PRICES, ",, $ 13.50 \n"),
        (ORDERS, "Razem,,13.50\n"),
        (ORDERS, "Sum,,13.50\n"),
        (ORDERS, ",Total,13.50\n"),
        (PRICES, ",Total:,13.50\n"),
        (PRICES, "Summe,,13.50\n"),
        (PRICES, "Total,, $ 13.50 \n"),
        (PRICES, "Total,,¥1\xa0350\n"),
        (PRICES, "Total,,13.50\nAverage,,6.75\nCount,,2\n"),
    ],
)
def test_totals_are_rejected_until_the_flag_of_the_hint_leaves_them_out(table, totals, size):
    with pytest.raises(InputError, match="line 4 looks like a total"):
        cells(table + totals, size)

    assert cells_after_hints(table + totals, size) == cells(table)
    assert len(cells(table + totals, size, doubtful_rows="keep")) == 2 + totals.count("\n")


@pytest.mark.parametrize("size", [1, None])
def test_statistic_is_a_total_only_directly_below_one(size):
    text = "name,n\nAnn,1\nSubtotal,1\nBo,2\nMax,3\n"
    assert cells_after_hints("name,n\nAnn,1\nTotal,1\n\nMax,1\n", size) == [["Ann", "1"]]

    assert cells_after_hints(text, size) == [["Ann", "1"], ["Bo", "2"], ["Max", "3"]]


@pytest.mark.parametrize("size", [1, None])
def test_max_below_a_total_is_a_name_unless_it_ends_the_table(size):
    text = "name,n\nAnn,1\nSubtotal,1\nMax,3\nBo,2\nSubtotal,5\nTotal,6\nMin,1\nMaximum,3\nAverage,2\n"

    assert cells_after_hints(text, size) == [["Ann", "1"], ["Max", "3"], ["Bo", "2"]]


@pytest.mark.parametrize("size", [1, None])
def test_underline_of_the_header_is_rejected_until_it_is_skipped(size):
    text = ORDERS.replace("\n", "\n--,----,-----\n", 1)

    with pytest.raises(InputError, match="line 2 looks like the header's underline"):
        cells(text, size)

    assert cells_after_hints(text, size) == TWO_ORDERS


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    ("text", "firsts"),
    [
        ("land,n\nno,5\nse,7\n,3\n", ["no", "se", ""]),
        ("chromosome,genes\n21,234\n22,488\nX,842\n", ["21", "22", "X"]),
        ("a,b,c\n,,1\n,,2\n", ["", ""]),
        ("a,b\n--,--\n1,2\n", ["--", "1"]),
        (ORDERS + ",pot,1\n", ["1", "2", ""]),
        (ORDERS + "A7,,1\n", ["1", "2", "A7"]),
        (ORDERS + ",,1\n3,pot,1\n", ["1", "2", "", "3"]),
        (PRICES + ",big,1\npot,,2\n,,3\n", ["tea", "cup", "", "pot", ""]),
        (PRICES + "Max,,1\n", ["tea", "cup", "Max"]),
        (CONTACTS + "Bob Smith,,\n", ["Ann Lee", "Bob Smith"]),
        (ORDERS + "3,,\n", ["1", "2", "3"]),
        (ORDERS + "gift,,\n3,pot,1\n", ["1", "2", "gift", "3"]),
        (ORDERS + "A7,pot,1\ngift,,\n", ["1", "2", "A7", "gift"]),
        ("sku\n1001\nA17\n", ["1001", "A17"]),
        ("isbn\n0306406152\n080442957X\n", ["0306406152", "080442957X"]),
        ("full name\nAnn Lee\nBob Smith\n", ["Ann Lee", "Bob Smith"]),
        ("street\nMain 12\nHigh 7\n", ["Main 12", "High 7"]),
        ("film title\nRocky 2\nThe Big Sleep\nUp\n", ["Rocky 2", "The Big Sleep", "Up"]),
    ],
)
def test_rows_with_lone_or_spaced_text_stay_in_their_order(text, firsts, size):
    assert [row[0] for row in cells(text, size)] == firsts


@pytest.mark.parametrize("size", [1, None])
def test_table_that_spaces_separate_needs_one_of_the_two_flags_that_its_error_names(size):
    text = 'id item price\n1 tea 4.50\n2 "tea cup" 9\n'

    with pytest.raises(InputError, match="one column, or 3 that spaces separate") as caught:
        cells(text, size)

    assert "--separator ' '" in caught.value.hint
    assert "--separator ','" in caught.value.hint
    assert cells(text, size, separator=" ") == [["1", "tea", "4.50"], ["2", "tea cup", "9"]]
    assert cells(text, size, separator=",") == [["1 tea 4.50"], ['2 "tea cup" 9']]


@pytest.mark.parametrize(
    ("text", "rows"), [("at\tx, y\nnorth\t4, 8\n", [["north", "4, 8"]]), ("at,x\nnorth,4\n", [["north", "4"]])]
)
def test_tsv_is_split_at_tabs_only_if_they_fit(text, rows):
    assert [list(row.values()) for _, row in feed(CsvReader(CsvOptions(), name="A.TSV"), text)] == rows


@pytest.mark.parametrize(
    ("today", "tomorrow", "data"),
    [
        ("Total,,13.50", "Total,,-7", "Total,5,7"),
        ('Total,,"1,350.00 $"', 'Total,,"12,001,350.25 $"', "Totals,,1"),
        ('Total,,"1,204.00"', "Total,,5.00", "Total,5,7"),
        ("Total,,$5.00", 'Total,,"$1,204.00"', "Total,1,$204.00"),
        ("Total,it's\t(net),13.50", "Total,it's\t(net),1", "Total,it's net,1"),
        ('"Note: as of\n2025-03-01",,', '"Note: as of\n2026-11-30",,', "Note,,"),
    ],
)
def test_hinted_pattern_fits_other_figures_but_no_other_text(today, tomorrow, data):
    patterns = hinted_patterns(f"{PRICES}{today}\n")

    rows = cells(f"{PRICES}{data}\npot,big,1\n{tomorrow}\n", skip_matching=patterns)

    assert [row[0] for row in rows] == ["tea", "cup", data.partition(",")[0], "pot"]


@pytest.mark.parametrize("size", [1, None])
def test_pattern_matches_neither_a_part_of_a_row_nor_a_line_of_a_cell(size):
    text = 'a,b\nx,1\nx,12\n"y\nx,1\n",2\n"x",1\n'

    assert cells(text, size, skip_matching=("x,1",)) == [["x", "12"], ["y\nx,1\n", "2"], ["x", "1"]]


def test_pattern_for_one_total_leaves_another_doubtful_row_an_error():
    with pytest.raises(InputError, match="line 4 looks like a note"):
        cells("size,count\n38,4\n40,7\nXL,\n", skip_matching=hinted_patterns("item,n\ntea,1\nTotal,1\n"))


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    "above",
    [
        "a;12,5;1\nb;1.000;1\nTotal;1.012,50;2",
        "a;$ 1,200.10;\nb;(200.05);\nTotal;$ 1,000.05;",
        "a;5,00-;\nb;\u22122;\nc;20,-;\nTotal;13;",
        "a;33.3;\nb;33.3;\nc;33.3;\nTotal;100.0;",
        "a;15;4\nb;17;-1\nSubtotal;16;3",
        "a;7;7\nTotal;99;98\nb;1;2\nc;2;2\nSubtotal;3;4",
        "a;7;7\nTotal;99;98\nb;1;2\nTotal;8;9",
        "a;7;7\nitem;2024;2025\nb;1;2\nTotal;1;2",
    ],
)
def test_total_in_the_middle_is_doubtful_if_it_adds_up_the_rows_since_the_header_or_a_total(above, size):
    with pytest.raises(InputError, match=f"line {above.count('\n') + 2} looks like a total"):
        cells(f"item;2024;2025\n{above}\nz;1;1\n", size)


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    "above",
    [
        "the;912;1\nriver;57;2\ntotal;31;9",
        "Total;5;5",
        "a;3;\nb;2;\ntotal;4;",
        "a;0;5\nb;0;5\ntotal;0;7",
        "a;16;4\nTotal;16;9",
        "a;1.25;\nb;1.25;\nTotal;2.52;",
    ],
)
def test_label_in_the_middle_is_data_if_its_figures_do_not_add_up(above, size):
    rows = [line.split(";") for line in f"{above}\nz;1;1".splitlines()]

    assert cells(f"word;m;n\n{above}\nz;1;1\n", size) == rows


@pytest.mark.parametrize("end", ["Total,,13.50\n3,pot,1\n", ORDERS])
def test_rows_are_not_added_up_for_a_skipped_total_or_a_repeated_header(end, monkeypatch):
    monkeypatch.delattr(csv_totals, "_amounts")

    assert cells(ORDERS + end, skip_matching=("Total.*",))[:2] == TWO_ORDERS


@pytest.mark.parametrize("total", ["Total,,13.50\n", "Total,,99\n\n"])
def test_rows_above_a_total_in_their_chunk_wait_for_the_decision(total):
    reader = csv_reader()

    assert reader.feed(ORDERS + total) == []
    with pytest.raises(InputError, match="line 4 looks like a total"):
        reader.feed("", is_last=True)


def test_rows_that_waited_are_returned_in_order_if_the_total_is_data():
    reader = csv_reader()

    assert reader.feed(ORDERS + "Total,,99\n") == []
    assert [line for line, _ in reader.feed("3,pot,1\n")] == [2, 3, 4, 5]


def test_total_in_the_last_row_is_rejected_without_adding_up_the_rows(monkeypatch):
    monkeypatch.delattr(csv_totals, "_amounts")

    with pytest.raises(InputError, match="line 4 looks like a total"):
        cells(ORDERS + "Total,,13.50\n")


@pytest.mark.parametrize("count", range(1, 12))
def test_section_below_a_skipped_total_is_added_up_wherever_the_limit_falls(count, monkeypatch):
    monkeypatch.setattr(csv_totals, "SECTION_LENGTH_MAX", 20)
    text = "item,n\n" + "tea,1\nSubtotal,1\n" * count + "cup,2\npot,3\nTotal,5\njam,1\n"

    with pytest.raises(InputError, match="'Total,5'"):
        cells(text, skip_matching=("Subtotal,1",))


def test_hinted_pattern_is_quoted_so_that_the_full_stop_is_not_pasted_with_it():
    with pytest.raises(InputError) as caught:
        cells("size,count\n38,4\nXL,\n")

    assert "--skip-matching 'XL,'. " in caught.value.hint


def test_sums_begin_again_below_a_section_that_is_too_long(monkeypatch):
    monkeypatch.setattr(csv_totals, "SECTION_LENGTH_MAX", 20)

    with pytest.raises(InputError, match="line 14 looks like a total"):
        cells("item,n\n" + "tea,1\n" * 10 + "Total,10\ncup,2\nTotal,2\npot,1\n", 6)


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    "narrow",
    [
        "id,item\n1,tea\n2,cake\n",
        "no,what\n1,\n",
        "no,what,,\n1,tea,,\n",
        "id\nA\n",
        "no\n1\n2\n",
        "Shop,North\nMonth,May\n\n",
    ],
)
def test_several_lines_of_one_width_above_a_wider_header_need_skip_lines(narrow, size):
    text = narrow + "id,item,price,count\n3,soup,4.50,1\n4,pie,3.20,2\n"

    with pytest.raises(InputError) as caught:
        cells(text, size)

    if size is None:  # The first lines from a pipe can fix a narrow layout, and the wider header then does not fit.
        assert f"--skip-lines {narrow.count('\n')}." in caught.value.hint
    assert len(cells(text, size, skip_lines=narrow.count("\n"))) == 2


def test_hint_for_a_longer_row_without_a_header_names_the_flags_that_read_it():
    text = "1,a\n2,b,c\n"

    with pytest.raises(InputError) as caught:
        cells(text, columns=("x", "y"))

    assert "--allow-short-rows and --columns with 3 names" in caught.value.hint
    assert cells(text, columns=("x", "y", "z"), allows_short_rows=True) == [["1", "a", ""], ["2", "b", "c"]]


def test_hint_for_rows_that_gain_columns_without_a_new_header_keeps_every_row():
    rows = "1,tea\n2,cake\n3,soup,1,2\n4,pie,1,2\n5,jam,2,3\n"

    with pytest.raises(InputError) as caught:
        cells("id,item\n" + rows)

    assert "pass --skip-lines" not in caught.value.hint
    assert "add their names to its header and pass --allow-short-rows" in caught.value.hint
    assert [row[0] for row in cells("id,item,count,price\n" + rows, allows_short_rows=True)] == list("12345")


@pytest.mark.parametrize(
    "title",
    ["Orders\nNorth shop\n2025-03-01\n\n", "Orders,,\nMay,,\n,,\n", "Orders, May\nBy Ann\n", "# a, b\n# c, d\n"],
)
def test_title_that_cannot_be_a_table_needs_no_flag(title):
    assert cells(title + ORDERS) == TWO_ORDERS


@pytest.mark.parametrize("size", [1, None])
def test_quoted_empty_cell_of_the_only_column_is_a_row(size):
    assert cells('north\n""\n1.5\n""\n2.5\n""\n', size) == [[""], ["1.5"], [""], ["2.5"], [""]]
    assert cells('""\n1.5\n', size, columns=("north",)) == [[""], ["1.5"]]


@pytest.mark.parametrize(("text", "count"), [("a,b\n1,2\n,\n\n3,4\n,\n", 2), ("a\n1\n\n3\n", 1)])
def test_ignored_rows_are_counted(text, count):
    notes = []
    reader = csv_reader(notes.append)

    assert len(feed(reader, text)) == 2
    assert (reader.empty_rows, notes) == (count, [f"{count} empty row(s) were ignored"])
