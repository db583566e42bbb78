"""The optional keys about the clock, of releases 0.4.0 and 0.5.0. The release before each reads its fixtures too."""

from pathlib import Path

from exactlog.core.backup.backup_format import decode_manifest
from exactlog.core.deltalog.commit_format import decode_commit, encode_commit

HERE = Path(__file__).parent


def test_commit_with_clock_keys_keeps_the_checksum_that_older_releases_compute():
    stored = (HERE / "commit_clock_keys.json").read_bytes()

    decoded = decode_commit(stored, path_hint="fixture")

    metadata = decoded.commit.metadata
    assert metadata.test_clock is True
    assert metadata.wrong_times == ((1798549153941, 1798549153941),)
    assert metadata.written_by == ((2, 1798541994000),)
    assert decoded.chain_crc == "f68a3478"
    assert encode_commit(decoded.commit).document == stored


def test_manifest_of_format_1_with_clock_keys_is_read():
    manifest = decode_manifest((HERE / "manifest_clock_keys.bin").read_bytes(), number=6)

    assert manifest.test_clock is True
    assert manifest.wrong_times == ((1798549153941, 1798549153941),)
    assert manifest.clock_ms == 1798542000169
    assert manifest.behind_since == 5


def test_keys_about_doubts_are_read_and_keep_the_checksum_that_older_releases_compute():
    decoded = decode_commit((HERE / "commit_doubt_keys.json").read_bytes(), path_hint="fixture")
    manifest = decode_manifest((HERE / "manifest_doubt_keys.bin").read_bytes(), number=6)

    metadata = decoded.commit.metadata
    assert metadata.doubted_times == manifest.doubted_times == (1000, 2000)
    assert (metadata.resumed_at, metadata.retention_holds) == (500, ((1, 3000),))
    assert decoded.chain_crc == "cb3ee389"
