"""The header that ends a rewrite of a coordinator's log, as release 0.5.0 stores it."""

from pathlib import Path

from exactlog.core.record.rewrite_header_format import CompletedRewrite, decode_rewrite, encode_rewrite

STORED = Path(__file__).with_name("rewrite_header_1.bin").read_bytes()


def test_version_1_keeps_its_bytes():
    rewrite = CompletedRewrite(kept_from=70_000, live_bytes=4_096)

    assert (decode_rewrite(STORED), encode_rewrite(rewrite)) == (rewrite, STORED)


def test_later_version_is_ignored():
    assert decode_rewrite(b"\x02" + STORED[1:]) is None
