"""The archives of 2.1.0 join a topic's history, and a location with parts is still read."""

import pytest

from exactlog.backup import verify_backup
from exactlog.errors import DataLossError, NotFoundError
from exactlog.testing import Broker
from tests.backup.archiving import command, history, numbers, values
from tests.support.archives import ARCHIVES, unpack


@pytest.fixture
def upgraded(tmp_path):
    unpack(ARCHIVES / "history_3.tar.gz", tmp_path)
    with Broker(tmp_path / "data") as broker:
        yield broker


def register(broker, *locations):
    assert command(broker, "topic", "archives", "usage", *(f"--add={each}" for each in locations)) == 0


def test_claim_of_2_1_0_fails_every_read_of_its_offsets_until_the_archives_are_registered(upgraded, tmp_path):
    with pytest.raises(DataLossError):
        history(upgraded, archives=None)
    with pytest.raises(NotFoundError) as caught:
        history(upgraded)
    assert "exactlog topic archives usage --add" in caught.value.hint
    assert history(upgraded, archives=False) == numbers(4, 6)
    assert history(upgraded, archives=[tmp_path / "january", tmp_path / "february"]) == numbers(0, 6)

    register(upgraded, tmp_path / "january", tmp_path / "february")

    assert history(upgraded) == numbers(0, 6)


def test_new_part_does_not_hide_the_earlier_archives_of_2_1_0(upgraded, tmp_path):
    february = tmp_path / "february"

    assert command(upgraded, "topic", "trim", "usage", "--to", "5", "--archive", february, "--yes") == 0

    assert (values(february), verify_backup(february).records) == (numbers(2, 5), 3)
    with pytest.raises(NotFoundError, match="not registered"):
        history(upgraded)
    register(upgraded, tmp_path / "january", february)
    assert history(upgraded) == numbers(0, 6)
    newest_cut = max((february / "cuts").iterdir())
    assert newest_cut.read_bytes()[:6] == b"exlb\0\4"  # 2.1.0 reads this cut first, and only up to version 3.


def test_location_of_format_4_is_read_with_its_topic(tmp_path):
    unpack(ARCHIVES / "history_4.tar.gz", tmp_path)

    assert (values(tmp_path / "usage"), verify_backup(tmp_path / "usage").records) == (numbers(0, 4), 4)
    assert values(tmp_path / "data", topics=["usage"], archives=tmp_path / "usage") == numbers(0, 6)
    with pytest.raises(DataLossError):
        values(tmp_path / "data", topics=["usage"])


def test_erasure_fails_until_the_archives_of_2_1_0_are_named_or_registered(upgraded, tmp_path):
    erase = ("topic", "erase", "usage", "--key=ann", "--yes")

    assert command(upgraded, *erase) == 3
    assert command(upgraded, *erase, *(f"--archive={tmp_path / name}" for name in ("january", "february"))) == 0
    register(upgraded, tmp_path / "january", tmp_path / "february")
    assert command(upgraded, *erase) == 0
