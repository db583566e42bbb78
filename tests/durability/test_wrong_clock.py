"""What a broker keeps, deletes, accepts and reports while its system clock is wrong, and afterwards."""

import asyncio
import json
from functools import partial

import pytest

from exactlog.backup import list_cuts, restore_backup
from exactlog.cli.main import main
from exactlog.client import ClientSettings, NewRecord, connect
from exactlog.errors import AmbiguousTimeError, ExactlogError
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker, Security
from tests.backup.support import back_up_now
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.time_travel import values_at
from tests.support.waiting import wait_until
from tests.support.wrong_clock import DAY_MS, HOUR_MS, MINUTE_MS, YEAR_MS, Machine, World, commit, with_client, write


@pytest.fixture
def machine(monkeypatch):
    return Machine(World(monkeypatch))


def stored(broker, topic="orders"):
    return values_at(broker.data_dir, topic, None)


def restart_with_error(machine, broker, error_ms):
    broker.stop()
    machine.error_ms = error_ms
    broker.start()


def store_future_time(machine, broker, error_ms=YEAR_MS):
    machine.error_ms = error_ms
    machine.run_for(11 * MINUTE_MS)
    commit(broker, "orders", b"during")
    if broker.metrics().get("exactlog_backup_cuts_total"):
        back_up_now(broker.bootstrap_servers)
    machine.error_ms = 0
    machine.tick()


def store_expiring_data(broker):
    back_up_now(broker.bootstrap_servers)
    commit(broker, "orders", b"kept")
    assert main(["consume", "orders", "--group", "readers", "-b", broker.bootstrap_servers]) == 0


def count_expiring_data(broker, backup, capsys):
    """Count the records, groups, transactional ids and first cuts."""
    back_up_now(broker.bootstrap_servers)
    capsys.readouterr()
    assert main(["group", "list", "--json", "-b", broker.bootstrap_servers]) == 0
    groups = json.loads(capsys.readouterr().out)
    ids = broker.metrics()['exactlog_limit_usage_ratio{limit="transactional_ids"}'] > 0
    return len(stored(broker)), len(groups), ids, list_cuts(backup)[0].cut == 1


def test_leader_that_starts_ahead_expires_records_offsets_ids_and_cuts_by_its_followers(machine, tmp_path, capsys):
    machine.followers_time_ms = machine.world.now_ms
    with machine.broker(tmp_path / "data", {"backup.url": str(tmp_path / "backup")}) as broker:
        remaining = partial(count_expiring_data, broker, tmp_path / "backup", capsys)
        store_expiring_data(broker)
        restart_with_error(machine, broker, YEAR_MS)
        for _ in range(3):
            machine.run_for(2 * HOUR_MS)
            assert remaining() == (1, 1, 1, True)

        machine.run_for(40 * DAY_MS)
        wait_until(lambda: remaining() == (0, 0, 0, False), describe=remaining)


@pytest.mark.parametrize("wrong", ["leader", "followers"])
def test_tombstone_keeps_its_retention_while_a_leader_is_ahead_of_its_followers(machine, tmp_path, wrong):
    def compact():
        passes = broker.metrics()["exactlog_compaction_passes_total"]
        record = NewRecord(b"other", b"other", timestamp_ms=machine.world.now_ms() - 2 * YEAR_MS)
        with_client(broker, lambda client: client.produce("orders", [record], partition=0))
        wait_until(lambda: machine.run_for(MINUTE_MS) or broker.metrics()["exactlog_compaction_passes_total"] > passes)

    machine.followers_time_ms = lambda: machine.world.now_ms() - YEAR_MS * (wrong == "followers")
    with machine.broker(tmp_path) as broker:
        lags = {"max.compaction.lag.ms": 1, "delete.retention.ms": 30 * DAY_MS}
        broker.create_topic("orders", config={"cleanup.policy": "compact", **lags})
        tombstone = NewRecord(None, b"key", timestamp_ms=machine.world.now_ms() - 2 * YEAR_MS)
        with_client(broker, lambda client: client.produce("orders", [tombstone], partition=0))
        compact()

        machine.followers_time_ms = machine.world.now_ms
        restart_with_error(machine, broker, YEAR_MS * (wrong == "leader"))
        compact()
        assert None in stored(broker)

        wait_until(lambda: machine.run_for(31 * DAY_MS) or None not in stored(broker))


def test_jump_ahead_deletes_records_offsets_ids_and_cuts_only_after_an_hour(machine, tmp_path, capsys):
    with machine.broker(tmp_path / "data", {"backup.url": str(tmp_path / "backup")}) as broker:
        remaining = partial(count_expiring_data, broker, tmp_path / "backup", capsys)
        store_expiring_data(broker)
        machine.run_for(30 * MINUTE_MS)  # so that the hourly expiry of ids falls into the jump
        assert remaining() == (1, 1, 1, True)

        machine.error_ms = YEAR_MS
        for _ in range(2):
            machine.run_for(25 * MINUTE_MS)
            assert remaining() == (1, 1, 1, True)
        assert broker.metrics()["exactlog_clock_jump_seconds"] == pytest.approx(YEAR_MS / 1000, abs=5)

        machine.run_for(HOUR_MS)
        wait_until(lambda: remaining() == (0, 0, 0, False), describe=remaining)
        assert broker.metrics()["exactlog_clock_jump_seconds"] == 0


def test_record_from_a_short_jump_does_not_block_compaction(machine, tmp_path):
    with machine.broker(tmp_path) as broker:
        broker.create_topic("orders", config={"cleanup.policy": "compact", "min.compaction.lag.ms": 10 * DAY_MS})
        machine.error_ms = YEAR_MS
        records = [NewRecord(value, b"key", timestamp_ms=machine.now_ms()) for value in (b"old", b"new")]
        with_client(broker, lambda client: client.produce("orders", records, partition=0))
        machine.error_ms = 0
        wait_until(lambda: machine.run_for(6 * HOUR_MS) or stored(broker) == [b"new"])
    assert 10 * DAY_MS <= machine.world.skipped_ms < YEAR_MS


def test_jump_ahead_postpones_compaction(machine, tmp_path):
    with machine.broker(tmp_path) as broker:
        lags = {"min.compaction.lag.ms": DAY_MS, "max.compaction.lag.ms": DAY_MS}
        broker.create_topic("orders", config={"cleanup.policy": "compact", **lags})
        for value in (b"old", b"new"):
            broker.produce("orders", value, key=b"key")
        machine.error_ms = YEAR_MS
        for _ in range(25):
            machine.run_for(2 * MINUTE_MS)
            assert stored(broker) == [b"old", b"new"]
        wait_until(lambda: machine.run_for(HOUR_MS) or stored(broker) == [b"new"])


@pytest.mark.parametrize("error_ms", [YEAR_MS, -YEAR_MS])
def test_producers_and_tokens_of_either_time_are_accepted_during_a_jump(machine, tmp_path, error_ms):
    security = Security({"admin": "secret"}, token_lifetime_s=600)

    async def produce(token_ms, record_ms):
        token = security.token("admin", nbf=token_ms // 1000, exp=token_ms // 1000 + 600)
        (tmp_path / "token").write_text(token)
        tls = {name: value for name, value in broker.client_config().items() if name.startswith(("ssl.", "security."))}
        url = (tmp_path / "token").as_uri()
        properties = {**tls, "sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.token.endpoint.url": url}
        async with connect(f"kafka://{broker.bootstrap_servers}", ClientSettings(properties=properties)) as client:
            await client.produce("orders", [NewRecord(b"x", timestamp_ms=record_ms)], partition=0)

    with machine.broker(tmp_path, {"log.message.timestamp.before.max.ms": HOUR_MS}, security=security) as broker:
        machine.error_ms = error_ms
        for lasted_ms in (0, 20 * MINUTE_MS):
            machine.run_for(lasted_ms)
            for time_ms in (machine.now_ms(), machine.world.now_ms()):
                asyncio.run(produce(time_ms, time_ms))
        for times in ((time_ms - 2 * YEAR_MS, time_ms), (time_ms, time_ms + 2 * YEAR_MS)):
            with pytest.raises(ExactlogError):
                asyncio.run(produce(*times))
        assert stored(broker) == [b"x"] * 4


@pytest.mark.parametrize("error_ms", [YEAR_MS, -YEAR_MS])
def test_transaction_times_out_by_elapsed_time_when_the_clock_follows_a_jump(machine, tmp_path, error_ms):
    async def work(client):
        async with client.transactional_producer("slow", timeout_ms=15 * MINUTE_MS) as producer:
            await producer.begin()
            await producer.produce("orders", [NewRecord(b"x")], partition=0)
            machine.error_ms = error_ms
            counts = []
            for _ in range(4):
                machine.run_for(4 * MINUTE_MS)
                counts.append(broker.metrics()["exactlog_transactions_timed_out_total"])
            return counts

    with machine.broker(tmp_path) as broker:
        assert with_client(broker, work) == [0, 0, 0, 1]


def test_future_time_is_reported_and_only_the_reads_around_it_fail(machine, tmp_path, capsys):
    world = machine.world
    with machine.broker(tmp_path) as broker:
        write(broker, "idle", b"only")
        write(broker, "orders", b"first")
        early_ms = world.moment()
        write(broker, "orders", b"second")
        machine.run_for(2 * HOUR_MS)
        store_future_time(machine, broker, DAY_MS)
        write(broker, "orders", b"after")
        after_ms = world.moment()

        assert broker.metrics()["exactlog_stored_time_ahead_seconds"] == pytest.approx(86_400, abs=60)
        main(["doctor", "--json", "--data-dir", str(tmp_path), "-b", broker.bootstrap_servers])
        rows = json.loads(capsys.readouterr().out)
        assert [row["verdict"] for row in rows if row["check"] == "broker's clock"] == ["warn"]

        for _ in range(2):  # before and after the true time has passed the stored one
            assert values_at(tmp_path, "orders", early_ms) == [b"first"]
            assert values_at(tmp_path, "idle", after_ms) == [b"only"]
            with pytest.raises(AmbiguousTimeError):
                values_at(tmp_path, "orders", after_ms)
            machine.run_for(2 * DAY_MS)
        assert values_at(tmp_path, "orders", world.moment()) == [b"first", b"second", b"during", b"after"]
        assert broker.metrics()["exactlog_stored_time_ahead_seconds"] == 0


def test_future_time_fails_a_read_before_any_broker_has_noticed_it(machine, tmp_path):
    with machine.broker(tmp_path) as broker:
        write(broker, "orders", b"before")
        restart_with_error(machine, broker, DAY_MS)
        write(broker, "orders", b"during")
        broker.kill()
    with pytest.raises(AmbiguousTimeError):
        values_at(tmp_path, "orders", machine.world.moment())


def test_start_in_the_past_keeps_old_records_and_earlier_times_readable(machine, tmp_path):
    with machine.broker(tmp_path, {"log.roll.ms": 100 * YEAR_MS}) as broker:  # Only their markers keep these records.
        commit(broker, "orders", b"historic", timestamp_ms=1_000)
        early_ms = machine.world.moment()
        for _ in range(2):
            commit(broker, "orders", b"later", timestamp_ms=2_000)
            machine.run_for(MINUTE_MS)
        for error_ms in (-YEAR_MS, 0):
            restart_with_error(machine, broker, error_ms)
            machine.run_for(20 * MINUTE_MS)
        assert values_at(tmp_path, "orders", early_ms) == [b"historic"]
        assert values_at(tmp_path, "orders", machine.world.moment()) == [b"historic", b"later", b"later"]


def test_retention_of_a_transactional_topic_continues_after_a_future_time_and_across_restarts(machine, tmp_path):
    with machine.broker(tmp_path) as broker:
        broker.create_topic("orders", config={"retention.ms": 3 * DAY_MS, "segment.ms": DAY_MS})
        store_future_time(machine, broker)
        for day in range(8):
            commit(broker, "orders", b"%d" % day)
            machine.run_for(10 * MINUTE_MS)
            broker.restart()
            machine.run_for(DAY_MS)
        assert stored(broker) == [b"6", b"7"]


@pytest.mark.parametrize(("allowed_ms", "kept"), [(HOUR_MS, []), (2 * YEAR_MS, [b"ahead"])])
def test_record_from_a_short_jump_expires_unless_the_topic_allows_its_timestamp(machine, tmp_path, allowed_ms, kept):
    with machine.broker(tmp_path, {"log.message.timestamp.after.max.ms": allowed_ms}) as broker:
        machine.error_ms = YEAR_MS
        write(broker, "orders", b"ahead", timestamp_ms=machine.now_ms())
        machine.error_ms = 0
        for duration_ms in (HOUR_MS, 6 * DAY_MS):
            machine.run_for(duration_ms)
        assert stored(broker) == [b"ahead"]
        machine.run_for(2 * DAY_MS)
        assert stored(broker) == kept


def test_segment_with_a_future_timestamp_is_kept_for_its_newest_record(machine, tmp_path):
    with machine.broker(tmp_path) as broker:
        machine.error_ms = YEAR_MS
        write(broker, "orders", b"ahead", timestamp_ms=machine.now_ms())
        machine.error_ms = 0
        machine.run_for(HOUR_MS)
        machine.run_for(3 * DAY_MS)
        write(broker, "orders", b"recent", timestamp_ms=machine.now_ms())
        machine.run_for(5 * DAY_MS)
        assert stored(broker) == [b"ahead", b"recent"]
        machine.run_for(8 * DAY_MS)
        assert stored(broker) == []


@pytest.mark.slow
@pytest.mark.parametrize("retention_ms", [0, DAY_MS])
def test_versions_expire_after_a_future_time(machine, tmp_path, retention_ms):
    def oldest_version():
        return open_table(tmp_path / "topic=orders-part=0").oldest_version

    async def fill(client):
        for _ in range(130):
            await client.produce("orders", [NewRecord(b"x")], partition=0)

    config = {"delta.versions.retention.ms": retention_ms, "delta.checkpoint.min.interval.ms": 0, "flush.mode": "none"}
    with machine.broker(tmp_path, config) as broker:
        store_future_time(machine, broker)
        assert (
            main(["topic", "alter", "orders", "-c", "delta.publish.before.ack=true", "-b", broker.bootstrap_servers])
            == 0
        )
        for _ in range(8):
            with_client(broker, fill)
        assert main(["topic", "trim", "orders", "--to", "end", "--yes", "-b", broker.bootstrap_servers]) == 0
        if retention_ms:
            for _ in range(20):
                machine.run_for(HOUR_MS)
            assert oldest_version() == 0
        wait_until(lambda: machine.run_for(2 * HOUR_MS) or oldest_version() > 100)
        assert machine.world.skipped_ms < YEAR_MS / 2


def test_backup_is_pruned_and_restores_later_times_after_a_future_time(machine, tmp_path):
    url = tmp_path / "backup"

    def restored(time_ms):
        restore_backup(url, tmp_path / str(time_ms), time_ms=time_ms)
        return values_at(tmp_path / str(time_ms), "orders", None)

    with machine.broker(tmp_path / "data", {"backup.url": str(url), "backup.retention.ms": 2 * DAY_MS}) as broker:
        write(broker, "orders", b"before")
        back_up_now(broker.bootstrap_servers)
        during_ms = machine.world.now_ms() + 5 * MINUTE_MS
        store_future_time(machine, broker)
        back_up_now(broker.bootstrap_servers)
        with pytest.raises(AmbiguousTimeError):
            restored(during_ms)
        times, cuts = [], []
        for day in range(4):
            machine.run_for(DAY_MS)
            write(broker, "orders", b"%d" % day)
            back_up_now(broker.bootstrap_servers)
            times.append(machine.world.moment())
            cuts.append(list_cuts(url)[-1].cut)
    assert cuts[0] <= list_cuts(url)[0].cut < cuts[2]
    assert restored(times[2]) == [b"before", b"during", b"0", b"1", b"2"]


def test_backup_keeps_its_cuts_after_a_start_in_the_past(machine, tmp_path):
    url = tmp_path / "backup"
    with machine.broker(tmp_path / "data", {"backup.url": str(url)}) as broker:
        for error_ms in (0, -YEAR_MS, 0):
            restart_with_error(machine, broker, error_ms)
            for _ in range(2):
                write(broker, "orders", b"x", timestamp_ms=machine.now_ms())
                back_up_now(broker.bootstrap_servers)
                machine.run_for(11 * MINUTE_MS)
    assert list_cuts(url)[0].cut == 1


def test_clock_of_a_test_broker_is_never_doubted(tmp_path):
    with Broker(data_dir=tmp_path, config=KAFKA_EXPIRY) as broker:
        broker.produce("orders", b"today")
        today_ms = broker.clock.now_ms()
        broker.clock.advance_ms(DAY_MS)
        broker.produce("orders", b"tomorrow")
        assert values_at(tmp_path, "orders", today_ms) == [b"today"]
        broker.clock.advance_ms(YEAR_MS)
        wait_until(lambda: not stored(broker))


def test_each_jump_within_an_hour_is_logged(machine, tmp_path, caplog):
    with machine.broker(tmp_path):
        for error_ms in (DAY_MS, DAY_MS + YEAR_MS):
            machine.error_ms = error_ms
            machine.run_for(2 * MINUTE_MS)

    jumps_s = [each.args[0] for each in caplog.records if "has jumped" in each.msg]
    assert jumps_s == pytest.approx([DAY_MS / 1000, YEAR_MS / 1000], abs=30)
