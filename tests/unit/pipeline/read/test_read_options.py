"""Parsing and validating read options."""

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.model.time_units import reason_time_is_implausible
from exactlog.pipeline.read.read_options import (
    READ_OPTION_NAMES,
    InvalidOptionError,
    ReadOptions,
    parse_read_options,
)

PATH = {"path": "/data"}
NAIVE_EPOCH = datetime(1970, 1, 1, tzinfo=UTC).replace(tzinfo=None)
BROKER = {"bootstrap": "127.0.0.1:9092"}


def assert_rejected(options, *terms, is_stream=False):
    """Assert that the options are rejected by an error that names every term, and return its hint."""
    with pytest.raises(InvalidOptionError) as caught:
        parse_read_options(options, is_stream=is_stream)
    assert caught.value.code == "invalid-option"
    assert [term for term in terms if term not in str(caught.value)] == []
    return caught.value.hint


def test_defaults_are_read_committed_and_no_topic_filter():
    assert parse_read_options(PATH) == ReadOptions(
        path="/data", topics=(), isolation=IsolationLevel.READ_COMMITTED, bytes_per_partition_max=64 * 1024 * 1024
    )


def test_batch_options_are_parsed():
    assert parse_read_options(
        PATH
        | {
            "topics": "orders, payments,orders",
            "startingVersion": "3",
            "endingVersion": "3",
            "isolation": "Read_Uncommitted",
            "includeControl": "TRUE",
            "maxBytesPerPartition": "16m",
        }
    ) == ReadOptions(
        path="/data",
        topics=("orders", "payments"),
        starting_version=3,
        ending_version=3,
        isolation=IsolationLevel.READ_UNCOMMITTED,
        include_control=True,
        bytes_per_partition_max=16 * 1024 * 1024,
    )


def test_stream_options_are_parsed():
    limits = {"maxRowsPerTrigger": "500", "maxBytesPerTrigger": "1g"}

    stream = parse_read_options(BROKER | limits | {"startingOffsets": "latest"}, is_stream=True)

    assert (stream.starting_offsets, stream.rows_per_trigger_max, stream.bytes_per_trigger_max) == (
        "latest",
        500,
        1 << 30,
    )
    for text, meaning in (("earliest", "earliest"), ("Latest", "latest"), ("7", 7)):
        assert parse_read_options(PATH | {"startingVersion": text}, is_stream=True).starting_version == meaning


@given(st.sampled_from(READ_OPTION_NAMES), st.data())
def test_option_names_are_case_insensitive(name, data):
    spelled = "".join(data.draw(st.sampled_from((letter.lower(), letter.upper()))) for letter in name)
    value = {"path": "/data", "bootstrap": "a:1", "isolation": "read_committed", "includeControl": "true"}.get(
        name, "7"
    )

    for is_stream in (False, True):
        try:
            usual = parse_read_options({name: value} | (PATH if name != "path" else {}), is_stream=is_stream)
        except InvalidOptionError:
            continue
        others = PATH if name != "path" else {}
        assert parse_read_options({spelled: value} | others, is_stream=is_stream) == usual


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ("data", "data"),
        (" /data ", "/data"),
        ("file:/data/a%20b", "/data/a b"),
        ("file:///data", "/data"),
        ("file://localhost/data", "/data"),
        ("/data/topic=a-part=0", "/data/topic=a-part=0"),
    ],
)
def test_path_may_be_a_file_url(text, path):
    assert parse_read_options({"path": text}).path == path


def test_path_may_be_the_address_of_a_backup_in_a_bucket():
    assert parse_read_options({"path": "s3://bucket/data"}).path == "s3://bucket/data"


@pytest.mark.parametrize("text", ["ftp://bucket/data", "hdfs://host/data", "file://elsewhere/data"])
def test_path_on_another_file_system_is_rejected(text):
    assert "local" in assert_rejected({"path": text}, "path", text)


@given(st.datetimes(NAIVE_EPOCH, NAIVE_EPOCH.replace(year=9999)), st.sampled_from(["", "Z", "+00:00", "+05:30"]))
@example(NAIVE_EPOCH + timedelta(milliseconds=19870401600000), "")
def test_timestamp_defaults_to_utc(instant, zone):
    shift = timedelta(hours=5, minutes=30) if zone == "+05:30" else timedelta()
    text = (instant + shift).isoformat() + zone

    expected = (instant - NAIVE_EPOCH) // timedelta(milliseconds=1)

    assert parse_read_options(PATH | {"timestampAsOf": text}).timestamp_as_of_ms == expected
    if (reason := reason_time_is_implausible(expected)) is not None:  # such as 19870401600000, in the year 2599
        assert_rejected(PATH | {"timestampAsOf": str(expected)}, reason)
    else:
        assert parse_read_options(PATH | {"timestampAsOf": str(expected)}).timestamp_as_of_ms == expected


@pytest.mark.parametrize("text", ["2026-11-27 10:00:00", "2026-11-27"])
def test_timestamp_may_use_sql_format(text):
    assert parse_read_options(PATH | {"timestampAsOf": text}).timestamp_as_of_ms >= 1_795_737_600_000


# --- invalid options --------------------------------------------------------------------------------------------------


def test_unknown_option_error_suggests_the_nearest_name():
    assert "versionAsOf?" in assert_rejected(PATH | {"versionasoff": "1"}, "versionasoff")
    hint = assert_rejected(PATH | {"zzz": "1"}, "zzz")
    assert "?" not in hint
    assert all(name in hint for name in READ_OPTION_NAMES)


def test_exactly_one_of_path_and_bootstrap_is_required():
    assert 'option("path", DATA_DIR)' in assert_rejected({}, "neither", "path", "bootstrap")
    assert_rejected(PATH | BROKER, "both", "path", "bootstrap")


@pytest.mark.parametrize("name", ["versionAsOf", "timestampAsOf", "startingVersion", "endingVersion"])
def test_version_options_are_rejected_for_a_broker(name):
    assert "path" in assert_rejected(BROKER | {name: "1"}, name, "bootstrap")


def test_starting_offsets_is_rejected_for_a_path():
    hint = assert_rejected(PATH | {"startingOffsets": "latest"}, "startingOffsets", "path", is_stream=True)
    assert "startingVersion" in hint


@pytest.mark.parametrize("name", ["versionAsOf", "timestampAsOf", "endingVersion"])
def test_end_version_options_are_rejected_for_a_stream(name):
    assert_rejected(PATH | {name: "1"}, name, "spark.read", is_stream=True)


@pytest.mark.parametrize("name", ["maxRowsPerTrigger", "maxBytesPerTrigger"])
def test_stream_options_are_rejected_for_a_batch(name):
    assert_rejected(PATH | {name: "1"}, name, "spark.readStream")


def test_inverted_version_range_is_rejected():
    assert_rejected(PATH | {"startingVersion": "5", "endingVersion": "4"}, "endingVersion 4", "startingVersion 5")


@pytest.mark.parametrize(
    "names",
    [("versionAsOf", "timestampAsOf"), ("versionAsOf", "startingVersion"), ("timestampAsOf", "endingVersion")],
)
def test_conflicting_version_options_are_rejected(names):
    assert_rejected(PATH | dict.fromkeys(names, "1"), *names)


@pytest.mark.parametrize("name", ["versionAsOf", "startingVersion", "endingVersion"])
@pytest.mark.parametrize("text", ["-1", "1.5", "x", "", "१", "1_0", str(2**63)])
def test_invalid_version_is_rejected(name, text):
    assert_rejected(PATH | {name: text}, name, "integer", repr(text))


@pytest.mark.parametrize("text", ["yesterday", "-5", "2026-13-01T00:00:00Z", ""])
def test_invalid_timestamp_is_rejected(text):
    assert "milliseconds" in assert_rejected(PATH | {"timestampAsOf": text}, "timestampAsOf", "1970", repr(text))


@pytest.mark.parametrize(
    ("option", "terms"),
    [
        ({"isolation": "serializable"}, ["read_uncommitted", "read_committed", "'serializable'"]),
        ({"includeControl": "yes"}, ["true", "false", "'yes'"]),
        ({"maxBytesPerPartition": "0"}, ["bytes", "'0'"]),
        ({"maxBytesPerPartition": "1t"}, ["bytes", "'1t'"]),
        ({"topics": " , "}, ["no topic"]),
        ({"path": " "}, ["empty"]),
    ],
)
def test_invalid_value_is_rejected(option, terms):
    assert_rejected(PATH | option, *option, *terms)


@pytest.mark.parametrize(
    ("options", "terms"),
    [
        (PATH | {"startingVersion": "soon"}, ["startingVersion", "earliest", "latest", "'soon'"]),
        (BROKER | {"startingOffsets": "7"}, ["startingOffsets", "earliest", "latest", "'7'"]),
        (PATH | {"maxRowsPerTrigger": "0"}, ["maxRowsPerTrigger", "at least 1"]),
        (PATH | {"maxRowsPerTrigger": "many"}, ["maxRowsPerTrigger", "integer", "'many'"]),
    ],
)
def test_invalid_stream_value_is_rejected(options, terms):
    assert_rejected(options, *terms, is_stream=True)


@given(
    st.dictionaries(
        st.sampled_from(READ_OPTION_NAMES) | st.text(max_size=5), st.text(max_size=6) | st.integers().map(str)
    ),
    st.booleans(),
)
def test_arbitrary_options_parse_or_raise_an_error_with_a_message(options, is_stream):
    rejected = None
    try:
        parsed = parse_read_options(options, is_stream=is_stream)
    except ExactlogError as error:
        rejected = str(error)

    assert rejected is None or (rejected and not rejected.isspace())
    assert rejected or (parsed.path is None) != (parsed.bootstrap is None)


@pytest.mark.parametrize("text", ["20261127", "1795773600"])
def test_date_or_seconds_are_not_taken_for_milliseconds(text):
    with pytest.raises(InvalidOptionError, match="looks like"):
        parse_read_options(PATH | {"timestampAsOf": text})
