"""Parsing and validating write options and columns."""

import pickle

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.client.adapters import ClientUrlError
from exactlog.core.codec.compression import Compression
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.write.write_options import (
    COLUMN_TYPES,
    InvalidColumnsError,
    WriteOptions,
    check_columns,
    parse_write_options,
)

WHERE = {"bootstrap": "127.0.0.1:9092", "topic": "orders"}
NAMED = WHERE | {"txnAppId": "nightly", "txnVersion": "17"}
STREAM = WHERE | {"txnAppId": "copy"}


def test_option_names_are_case_insensitive():
    options = parse_write_options(
        {"BOOTSTRAP": "kafka://a:1,b:2", "topic": " orders ", "txnappid": "nightly", "TXNVERSION": "17"}
        | {"transactiontimeoutms": "60000", "compression": "ZSTD"}
    )
    assert options == WriteOptions(
        bootstrap="a:1,b:2",
        topic="orders",
        txn_app_id="nightly",
        txn_version=17,
        transaction_timeout_ms=60_000,
        compression=Compression.ZSTD,
    )
    assert options.group_id == "exactlog-sink-nightly"
    assert pickle.loads(pickle.dumps(options)) == options


def test_omitted_options_have_defaults():
    options = parse_write_options({"bootstrap": "127.0.0.1:9092"})
    assert (options.topic, options.txn_app_id, options.txn_version, options.group_id) == (None, None, None, None)
    assert (options.transaction_timeout_ms, options.compression) == (900_000, Compression.NONE)


def test_sparks_own_stream_options_are_accepted_only_for_streams():
    given_ = STREAM | {"checkpointLocation": "/tmp/x", "queryName": "q"}
    assert parse_write_options(given_, is_stream=True).txn_app_id == "copy"
    with pytest.raises(InvalidOptionError, match="checkpointLocation"):
        parse_write_options(NAMED | {"checkpointLocation": "/tmp/x"})


@pytest.mark.parametrize(
    ("options", "pattern", "hint"),
    [
        ({"topic": "orders"}, "bootstrap.*missing", "host:port"),
        (WHERE | {"bootstrap": " "}, "bootstrap.*empty", ""),
        (WHERE | {"topc": "x"}, "topc", "topic?"),
        (WHERE | {"path": "/data"}, "path", "bootstrap"),
        (WHERE | {"txnVersion": "1"}, "txnVersion.*txnAppId", "both"),
        (WHERE | {"txnAppId": "a"}, "txnAppId.*txnVersion", "both"),
        (NAMED | {"txnVersion": "-1"}, "txnVersion.* 0 to 9223372036854775806.*'-1'", ""),
        (NAMED | {"txnVersion": "9223372036854775807"}, "txnVersion.*'9223372036854775807'", ""),
        (NAMED | {"txnVersion": "1.5"}, r"txnVersion.*'1\.5'", ""),
        (NAMED | {"txnVersion": "\u0661"}, "txnVersion.*'\u0661'", ""),
        (WHERE | {"transactionTimeoutMs": "0"}, "transactionTimeoutMs.* 1 to 2147483647", ""),
        (WHERE | {"transactionTimeoutMs": "2147483648"}, "transactionTimeoutMs.*'2147483648'", ""),
        (WHERE | {"compression": "brotli"}, "compression.*none, gzip, snappy, lz4, zstd", ""),
    ],
)
def test_invalid_option_is_rejected(options, pattern, hint):
    with pytest.raises(InvalidOptionError, match=pattern) as caught:
        parse_write_options(options)
    assert hint in caught.value.hint


def test_malformed_bootstrap_is_rejected():
    with pytest.raises(ClientUrlError, match="kafka://host:port:port"):
        parse_write_options({"bootstrap": "host:port:port"})


def test_stream_requires_txn_app_id_and_rejects_txn_version():
    with pytest.raises(InvalidOptionError, match="txnAppId"):
        parse_write_options(WHERE, is_stream=True)
    with pytest.raises(InvalidOptionError, match="txnVersion"):
        parse_write_options(NAMED, is_stream=True)


ONE_TOPIC = parse_write_options(WHERE)
BY_COLUMN = parse_write_options({"bootstrap": "127.0.0.1:9092"})


@given(names=st.sets(st.sampled_from(sorted(set(COLUMN_TYPES) - {"value"}))), data=st.data())
def test_any_valid_column_set_with_value_is_accepted(names, data):
    columns = [(name, data.draw(st.sampled_from(COLUMN_TYPES[name]))) for name in sorted(names | {"value"})]
    check_columns(columns, BY_COLUMN if "topic" in names else ONE_TOPIC)


@pytest.mark.parametrize(
    ("columns", "options", "pattern"),
    [
        ([("key", "binary")], ONE_TOPIC, "no column value"),
        ([("value", "int")], ONE_TOPIC, "value.*binary or string.* int"),
        ([("value", "binary"), ("partition", "bigint")], ONE_TOPIC, "partition.* int.*bigint"),
        ([("value", "binary"), ("timestamp", "date")], ONE_TOPIC, "timestamp.*timestamp.*date"),
        ([("value", "binary"), ("headers", "map<string,binary>")], ONE_TOPIC, "headers.*array<struct<"),
        ([("value", "binary"), ("offset", "bigint")], ONE_TOPIC, "offset.*key"),
        ([("value", "binary"), ("value", "binary")], ONE_TOPIC, "two columns value"),
        ([("value", "binary")], BY_COLUMN, "no target topic"),
        ([("value", "binary"), ("topic", "string")], ONE_TOPIC, r"topic \(orders\)"),
    ],
)
def test_invalid_columns_are_rejected(columns, options, pattern):
    with pytest.raises(InvalidColumnsError, match=pattern):
        check_columns(columns, options)


def test_misspelled_column_error_suggests_the_nearest_name():
    with pytest.raises(InvalidColumnsError) as caught:
        check_columns([("Value", "binary")], ONE_TOPIC)
    assert "value?" in caught.value.hint
