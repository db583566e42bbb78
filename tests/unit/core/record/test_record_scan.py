"""The compiled and the interpreted record scanner return the same results, and a stale extension is never loaded."""

import importlib.util
import os
import shutil
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog import compiled
from exactlog.core.model.errors import DecodeError
from exactlog.core.record import record_scan
from exactlog.core.record.record_encoding import encode_record

SOURCE = "core/record/record_scan.py"
INT64 = st.integers(-(2**63), 2**63 - 1) | st.integers(-200, 20_000)
NULLABLE = st.none() | st.binary(max_size=200)
RECORDS = st.lists(
    st.tuples(
        st.integers(-(2**31), 2**31 - 1) | st.integers(0, 2),
        INT64,
        NULLABLE,
        NULLABLE,
        st.lists(st.tuples(st.text(max_size=3), NULLABLE), max_size=2),
    ),
    min_size=1,
    max_size=4,
)
needs_extension = pytest.mark.skipif(compiled.why_unusable() is not None, reason="`make compile` builds the extension")


def load_interpreted():
    spec = importlib.util.spec_from_file_location("interpreted_record_scan", compiled.PACKAGE / SOURCE)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


INTERPRETED = load_interpreted()
EACH_FORM = pytest.mark.parametrize("scanner", [record_scan, INTERPRETED], ids=["imported", "interpreted"])


def decoded(scanner, content, count, base_timestamp=0):
    return list(scanner.build_records(scanner.RecordCursor(content, 0, count), 0, base_timestamp, None, lambda *a: a))


def checked(scanner, content, count, base_timestamp, valid):
    check = scanner.RecordCheck(scanner.RecordCursor(content, 0, count), base_timestamp, *valid, True, 9)
    while not check.scan(1):
        pass
    return check.faults, check.largest_timestamp()


@EACH_FORM
@given(records=RECORDS, base=INT64, earliest=INT64, latest=INT64)
def test_scanner_agrees_with_the_encoded_records(scanner, records, base, earliest, latest):
    content = b"".join(encode_record(*record) for record in records)
    faults = []
    for index, (offset, delta, key, _, _) in enumerate(records):
        if key is None:
            faults.append((index, scanner.MISSING_KEY, offset, base + delta))
        elif base + delta != -1 and not earliest <= base + delta <= latest:
            faults.append((index, scanner.TIMESTAMP_OUT_OF_RANGE, offset, base + delta))
        elif offset != index:
            faults.append((index, scanner.WRONG_OFFSET, offset, base + delta))

    expected = [(offset, base + delta, key, value, tuple(headers)) for offset, delta, key, value, headers in records]
    assert decoded(scanner, content, len(records), base) == expected
    largest = max(-1, *(record[1] for record in expected))
    assert checked(scanner, content, len(records), base, (earliest, latest)) == (faults, largest)


@given(records=RECORDS, data=st.data())
def test_both_forms_treat_corrupt_records_alike(records, data):
    content = bytearray(b"".join(encode_record(*record) for record in records))
    start = data.draw(st.integers(0, len(content)))
    content[start : start + data.draw(st.integers(0, 6))] = data.draw(st.binary(max_size=6) | st.just(b"\xff" * 10))

    def outcome(scanner):
        try:
            return decoded(scanner, bytes(content), len(records))
        except DecodeError as error:
            return str(error)

    assert outcome(record_scan) == outcome(INTERPRETED)


def form_in_new_process(path, **variables):
    program = "from exactlog.core.record.record_scan import IS_COMPILED; print(IS_COMPILED)"
    environment = os.environ | {"PYTHONPATH": str(path), compiled.FORCE_INTERPRETED: ""} | variables
    printed = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=True).stdout
    return "compiled" if printed.strip() == b"True" else "interpreted"


@needs_extension
@pytest.mark.parametrize("edited", [SOURCE, "core/model/errors.py"])
def test_extension_is_used_unless_it_is_disabled_or_its_source_is_edited(tmp_path, edited):
    package = tmp_path / "exactlog"
    for name in ("core", "_extensions"):
        shutil.copytree(compiled.PACKAGE / name, package / name)
    for name in ("__init__.py", "compiled.py"):
        shutil.copy(compiled.PACKAGE / name, package)
    assert form_in_new_process(tmp_path) == "compiled"
    assert form_in_new_process(tmp_path, EXACTLOG_INTERPRETED="1") == "interpreted"

    with (package / edited).open("a") as file:
        file.write("# edited\n")

    assert form_in_new_process(tmp_path) == "interpreted"
