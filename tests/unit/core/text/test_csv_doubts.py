"""A CSV file gives its rows, or an error that names the flag with which it does."""

import pytest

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
        ("a,b\nx,y\n", {"skip_footer": 5}, []),
    ],
)
def test_stated_columns_and_footer_decide_the_table(text, options, rows):
    assert cells(text, **options) == rows
