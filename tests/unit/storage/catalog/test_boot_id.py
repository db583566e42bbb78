"""The leader epoch of the first startup after a reboot."""

import pytest

from exactlog.storage.catalog.boot_id import note_boot
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.fs import sync_failure


@pytest.fixture
def catalog():
    catalog = Catalog(None)
    yield catalog
    catalog.close()


@pytest.fixture
def boot(monkeypatch, tmp_path):
    """Return a function that simulates a reboot by changing the boot id."""
    path = tmp_path / "boot_id"
    monkeypatch.setattr(sync_failure, "_BOOT_ID", path)
    return lambda name: path.write_text(f"{name}\n")


def test_boot_epoch_is_the_first_epoch_since_the_last_reboot(catalog, boot):
    boot("first")
    assert [note_boot(catalog, epoch) for epoch in (3, 4, 5)] == [3, 3, 3]
    boot("second")
    assert [note_boot(catalog, epoch) for epoch in (6, 7)] == [6, 6]


def test_boot_epoch_is_none_without_a_boot_id(catalog, boot):
    assert note_boot(catalog, 3) is None
    boot("first")
    assert note_boot(catalog, 4) == 4


def test_crash_between_the_two_writes_does_not_lower_the_boot_epoch(catalog, boot, monkeypatch):
    boot("first")
    note_boot(catalog, 3)
    boot("second")

    put = Catalog.put

    def put_once(catalog, name, value):
        put(catalog, name, value)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(Catalog, "put", put_once)
        with pytest.raises(KeyboardInterrupt):
            note_boot(catalog, 4)

    assert note_boot(catalog, 5) == 5


def test_note_boot_works_with_the_real_boot_id(catalog):
    assert note_boot(catalog, 7) in (7, None)
