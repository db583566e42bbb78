"""A broker in a virtual machine that was paused, and one whose clock only jumps as if it had been."""

import pytest

from exactlog.backup import list_cuts, restore_backup
from exactlog.errors import AmbiguousTimeError
from tests.backup.support import back_up_now
from tests.support.time_travel import values_at
from tests.support.wrong_clock import DAY_MS, HOUR_MS, MINUTE_MS, YEAR_MS, Machine, World, commit, write


class Site:
    """A broker with a backup, on a simulated machine."""

    def __init__(self, monkeypatch, root):
        self.world = World(monkeypatch)
        self.machine = Machine(self.world)
        self.url = root / "backup"
        config = {"backup.url": str(self.url), "backup.retention.ms": -1, "log.message.timestamp.type": "LogAppendTime"}
        self.broker = self.machine.broker(root / "data", config)
        self._targets = (root / str(number) for number in range(100))

    def store(self, value):
        """Write and back up a record, and return a time just after that."""
        write(self.broker, "orders", value)
        back_up_now(self.broker.bootstrap_servers)
        return self.world.moment()

    def read(self, time_ms=None):
        return values_at(self.broker.data_dir, "orders", time_ms)

    def restore(self, time_ms=None, cut=None):
        target = next(self._targets)
        restore_backup(self.url, target, time_ms=time_ms, cut=cut)
        return values_at(target, "orders", None)

    def assert_ambiguous(self, time_ms):
        for search in (self.read, self.restore):
            with pytest.raises(AmbiguousTimeError):
                search(time_ms)


@pytest.fixture
def site(monkeypatch, tmp_path):
    site = Site(monkeypatch, tmp_path)
    with site.broker:
        yield site


def test_times_before_and_after_a_night_can_be_read_and_restored(site):
    before_ms = site.store(b"a")
    site.world.pause(8 * HOUR_MS)
    after_ms = site.store(b"b")
    site.store(b"c")

    for search in (site.read, site.restore):
        assert [search(before_ms), search(after_ms)] == [[b"a"], [b"a", b"b"]]


def test_doubted_times_fail_during_the_doubt_and_after_a_crash(site):
    site.broker.create_topic("orders", config={"retention.ms": -1})
    site.machine.run_for(2 * HOUR_MS)
    site.world.pause(YEAR_MS)
    doubted_ms = site.store(b"a")
    site.store(b"b")
    site.assert_ambiguous(doubted_ms)

    site.broker.kill()
    site.broker.start()
    later_ms = site.store(b"c")

    site.assert_ambiguous(doubted_ms)
    assert site.read(later_ms) == site.restore(later_ms) == [b"a", b"b", b"c"]


def test_doubted_times_are_cleared_when_the_clock_returns(site):
    site.machine.error_ms = YEAR_MS
    doubted_ms = site.store(b"a")
    site.machine.error_ms = 0
    site.machine.tick()
    site.store(b"b")

    assert site.read(doubted_ms) == site.restore(doubted_ms) == [b"a"]


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("cause", ["pause", "jump back"])
def test_record_with_a_doubted_timestamp_is_kept_for_its_whole_retention(site, cause, crashes):
    machine = site.machine
    if cause == "pause":
        site.world.pause(YEAR_MS)
    else:
        machine.error_ms = -YEAR_MS
        machine.run_for(11 * MINUTE_MS)
    write(site.broker, "orders", b"new")
    if crashes:
        site.broker.kill()
        site.broker.start()
    machine.run_for(6 * MINUTE_MS)
    machine.error_ms = 0

    for duration_ms in (2 * HOUR_MS, 6 * DAY_MS):
        machine.run_for(duration_ms)
        assert site.read() == [b"new"]
    machine.run_for(2 * DAY_MS)
    assert site.read() == []


def test_false_pause_fails_later_reads_until_its_date_but_retention_and_named_cuts_work(site):
    machine = site.machine
    early_ms = site.store(b"a")
    site.store(b"b")
    machine.tick()
    machine.error_ms = 50 * DAY_MS
    commit(site.broker, "orders", b"c")
    site.store(b"d")
    cut = list_cuts(site.url)[-1].cut
    machine.error_ms = 0
    machine.run_for(HOUR_MS)
    later_ms = site.store(b"e")

    assert site.read(early_ms) == [b"a"]
    with pytest.raises(AmbiguousTimeError):
        site.read(later_ms)
    assert site.restore(cut=cut) == [b"a", b"b", b"c", b"d"]
    for duration_ms in (HOUR_MS, 6 * DAY_MS):
        machine.run_for(duration_ms)
    assert len(site.read()) == 5
    machine.run_for(2 * DAY_MS)
    assert site.read() == []
    machine.run_for(43 * DAY_MS)
    assert site.read(site.store(b"f")) == [b"f"]


@pytest.mark.parametrize("is_corrected_while_stopped", [False, True])
def test_false_pause_is_remembered_across_a_restart(site, is_corrected_while_stopped):
    machine = site.machine
    site.store(b"a")
    machine.error_ms = 5 * MINUTE_MS
    during_ms = site.store(b"b")
    machine.run_for(20 * MINUTE_MS)
    site.store(b"c")
    site.broker.kill()
    if is_corrected_while_stopped:
        machine.error_ms = 0
    site.broker.start()
    machine.error_ms = 0
    machine.run_for(20 * MINUTE_MS)
    site.store(b"d")

    site.assert_ambiguous(during_ms)
