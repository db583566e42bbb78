"""A CSV file gives its rows, or an error that names the flag with which it does."""

import pytest

from exactlog.core.text.csv_layout import CsvOptions
from exactlog.core.text.csv_rows import CsvReader
from exactlog.core.text.decoding import InputError
from tests.unit.core.text.test_readers import csv_reader, feed

SPARK = 'id,path\n1,C:\\tmp\\x\n2,"C:\\\\a, b"\n'


def cells(text, size=None, **options):
    return [list(row.values()) for _, row in feed(csv_reader(**options), text, size)]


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
        ("a,b\nx,1\n,\nOwn survey,\n", "--doubtful-rows skip", {"doubtful_rows": "skip"}, [["x", "1"]]),
        ("a,b\nx,1\nNote: all,\n in tons,\n", "--doubtful-rows skip", {"doubtful_rows": "skip"}, [["x", "1"]]),
        ("a,b\nx,1\n\nAnn Lee,\n", "--doubtful-rows keep", {"doubtful_rows": "keep"}, [["x", "1"], ["Ann Lee", ""]]),
        ("1.5 2\n3 4\n", "--separator ' '", {"separator": " ", "columns": ("a", "b")}, [["1.5", "2"], ["3", "4"]]),
        ("a,b\nx,1\nTotal,1", "--doubtful-rows skip", {"doubtful_rows": "skip"}, [["x", "1"]]),
        ("a,b\nTotal,1\nx,1\n", "--doubtful-rows keep", {"doubtful_rows": "keep"}, [["Total", "1"], ["x", "1"]]),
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

    assert cells(text, doubtful_rows="skip") == [["1", "2"]]
    assert cells(text, doubtful_rows="keep") == [units.split(","), ["1", "2"]]


def test_several_rows_of_units_are_rejected_until_they_are_skipped():
    text = "t,flux\ns,W/m2\nmin,Avg\n1,2\n3,4\n"

    with pytest.raises(InputError, match="line 2 looks like units"):
        cells(text)

    assert cells(text, doubtful_rows="skip") == [["1", "2"], ["3", "4"]]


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
        ("a,b\nx,y\n", {"skip_footer": 5, "doubtful_rows": "force-skip"}, []),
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
        (ORDERS + "3,pot,12\n", {"skip_footer": 1, "doubtful_rows": "skip"}, 4),
        (ORDERS + "3,pot,12\nExported by the shop\n", {"skip_footer": 2}, 4),
        (ORDERS + "3,pot,\n", {"skip_footer": 1}, 4),
        (ORDERS + "3a,pot,NA\n", {"skip_footer": 1}, 4),
        (ORDERS + "3,pot\n", {"skip_footer": 1, "allows_short_rows": True}, 4),
        (ORDERS, {"skip_footer": 2}, 2),
        (ORDERS, {"skip_footer": 3}, 2),
        (PRICES + "Razem,,13.50\n", {"skip_footer": 1}, 4),
        (PRICES + "Max,,13.50\n", {"skip_footer": 1}, 4),
        (ORDERS + ",,13.50\n", {"doubtful_rows": "skip"}, 4),
        (PRICES + ",,13.50\n", {"doubtful_rows": "skip"}, 4),
        (ORDERS + "Razem,,13.50\n", {"doubtful_rows": "skip"}, 4),
        ("id,firm,city,n\n1,Shell,London,7\n,Total,Paris,5\n", {"doubtful_rows": "skip"}, 3),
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
        ("firm,city,sales\nTotal,Paris,5\nShell,London,7\n", {"doubtful_rows": "skip"}, 2),
        ("house,note\n12,x\n12a,\n", {"doubtful_rows": "skip"}, 3),
        ("sku,note\n12,x\nA17,\n", {"doubtful_rows": "skip"}, 3),
    ],
)
def test_flag_leaves_out_a_line_that_may_be_a_row_only_by_force(text, options, line, size):
    with pytest.raises(InputError, match=f"line {line}[, ]") as caught:
        cells(text, size, **options)

    assert "--doubtful-rows force-skip" in caught.value.hint
    reader = csv_reader(**options | {"doubtful_rows": "force-skip"})
    assert line not in [number for number, _ in feed(reader, text, size)]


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
        (ORDERS + "Total,EUR,13.50\nExported on 5 January,,\nDraft,,\n", {"doubtful_rows": "skip"}, 2, [4, 5, 6]),
    ],
)
def test_flag_leaves_out_and_names_the_lines_that_differ_from_the_rows(text, options, count, left_out, size):
    notes = []
    reader = csv_reader(notes.append, **options)

    assert len(feed(reader, text, size)) == count
    assert reader.left_out == left_out
    assert all(f"left out line {line}: " in note for line, note in zip(left_out, notes, strict=True))


@pytest.mark.parametrize("row", ["Ann,12a,", ",12a,", "Ann,unknown,", "2025-01-01,ERR,FAIL", ",<0.5,<0.1"])
def test_first_row_that_may_be_units_or_data_is_not_skipped(row):
    text = f"a,b,c\n{row}\nBo,1,2\n"

    with pytest.raises(InputError, match="line 2 looks like units or a second header, but may be data"):
        cells(text, doubtful_rows="skip")

    assert cells(text, doubtful_rows="keep") == [row.split(","), ["Bo", "1", "2"]]
    assert cells(text, doubtful_rows="force-skip") == [["Bo", "1", "2"]]


def test_hint_that_keeps_a_first_row_also_says_how_to_leave_out_a_total():
    text = "name,house,floor\nAnn,12a,\nBo,3,\nTotal,3,\n"

    with pytest.raises(InputError, match="line 2 looks like units") as caught:
        cells(text)

    assert "--doubtful-rows keep, and --skip-footer" in caught.value.hint
    assert cells(text, doubtful_rows="keep", skip_footer=1) == [["Ann", "12a", ""], ["Bo", "3", ""]]


@pytest.mark.parametrize("row", [",W/m2,1/s", "name,W/m2,degC", "-,%,"])
def test_first_row_of_clear_units_is_skipped(row):
    assert cells(f"a,b,c\n{row}\nBo,1,2\n", doubtful_rows="skip") == [["Bo", "1", "2"]]


def test_first_line_of_a_data_logger_is_skipped_although_units_follow_the_header():
    text = "TOA5,roof,4711\nTIMESTAMP,RECORD,T\nTS,RN,degC\n,,Avg\n10:00,1,2.5\n10:10,2,3\n"

    assert cells(text, skip_lines=1, doubtful_rows="skip") == [["10:00", "1", "2.5"], ["10:10", "2", "3"]]


def test_lines_beyond_the_limit_are_counted_but_not_named():
    notes = []
    reader = csv_reader(notes.append, doubtful_rows="skip")

    assert len(feed(reader, "item,n\n" + "tea,1\nSubtotal,1\n" * 25)) == 25
    assert (len(reader.left_out), reader.left_out_count, notes[-1]) == (20, 25, "5 more line(s) were left out")


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize("notes", ["Exported on 5 January,,\n", "Draft,,\nUnchecked,,\n\n"])
def test_lone_text_below_a_column_of_numbers_is_doubtful_at_the_end(notes, size):
    with pytest.raises(InputError, match="line 4 looks like a note"):
        cells(ORDERS + notes, size)

    assert cells(ORDERS + notes, size, doubtful_rows="skip") == TWO_ORDERS
    assert cells(ORDERS + notes, size, doubtful_rows="keep")[2] == [notes.partition(",")[0], "", ""]


@pytest.mark.parametrize("size", [1, None])
@pytest.mark.parametrize(
    ("table", "totals", "choice"),
    [
        (ORDERS, ",,13.50\n", "force-skip"),
        (PRICES, ",,13.50\n,,6.75\n", "force-skip"),
        (PRICES, ',,"13,50 €"\n', "force-skip"),
        (PRICES, ",, $ 13.50 \n", "force-skip"),
        (ORDERS, "Razem,,13.50\n", "force-skip"),
        (ORDERS, "Sum,,13.50\n", "skip"),
        (ORDERS, ",Total,13.50\n", "skip"),
        (PRICES, ",Total:,13.50\n", "skip"),
        (PRICES, "Summe,,13.50\n", "skip"),
        (PRICES, "Total,, $ 13.50 \n", "skip"),
        (PRICES, "Total,,¥1\xa0350\n", "skip"),
        (PRICES, "Total,,13.50\nAverage,,6.75\nCount,,2\n", "skip"),
    ],
)
def test_totals_are_rejected_until_the_flag_of_the_hint_leaves_them_out(table, totals, choice, size):
    with pytest.raises(InputError, match="line 4 looks like a total") as caught:
        cells(table + totals, size)

    assert f"pass --doubtful-rows {choice}." in caught.value.hint
    assert cells(table + totals, size, doubtful_rows=choice) == cells(table)
    assert len(cells(table + totals, size, doubtful_rows="keep")) == 2 + totals.count("\n")


@pytest.mark.parametrize("size", [1, None])
def test_statistic_is_a_total_only_directly_below_one(size):
    text = "name,n\nAnn,1\nSubtotal,1\nBo,2\nMax,3\n"

    assert cells(text, size, doubtful_rows="skip") == [["Ann", "1"], ["Bo", "2"], ["Max", "3"]]


@pytest.mark.parametrize("size", [1, None])
def test_max_below_a_total_is_a_name_unless_it_ends_the_table(size):
    text = "name,n\nAnn,1\nSubtotal,1\nMax,3\nBo,2\nSubtotal,5\nTotal,6\nMin,1\nMax,3\nAverage,2\n"

    assert cells(text, size, doubtful_rows="skip") == [["Ann", "1"], ["Max", "3"], ["Bo", "2"]]


@pytest.mark.parametrize("size", [1, None])
def test_underline_of_the_header_is_rejected_until_it_is_skipped(size):
    text = ORDERS.replace("\n", "\n--,----,-----\n", 1)

    with pytest.raises(InputError, match="line 2 looks like the header's underline"):
        cells(text, size)

    assert cells(text, size, doubtful_rows="skip") == TWO_ORDERS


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
