"""The system clock jumps and the machine pauses, between restarts and failovers. A read by time is right or fails."""

import random
from contextlib import suppress

import pytest

from exactlog.cluster.serving.leader_node import LeaderNode
from exactlog.errors import AmbiguousTimeError
from exactlog.testing import Cluster
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.time_travel import values_at
from tests.support.wrong_clock import DAY_MS, HOUR_MS, MINUTE_MS, YEAR_MS, Machine, World, commit, write

pytestmark = pytest.mark.same_on_either

TOPICS = ("orders", "payments")
SHORT_MS = (2_000, 5 * MINUTE_MS)
LONG_MS = (15 * MINUTE_MS, 50 * MINUTE_MS)
DOUBTED_MS = (YEAR_MS, 61 * DAY_MS, -5 * MINUTE_MS, -2 * HOUR_MS, -YEAR_MS)
ERRORS_MS = (*DOUBTED_MS, 2 * HOUR_MS, 5 * MINUTE_MS)
PAUSES_MS = (8 * HOUR_MS, 14 * DAY_MS)
CONFIG = {"log.message.timestamp.after.max.ms": 2 * YEAR_MS}  # for a broker that starts a year behind its clients


def seeds(total, *, quick):
    return [pytest.param(seed, marks=[] if seed == quick else [pytest.mark.slow]) for seed in range(total)]


class History:
    """Writes to a broker or cluster, and notes what each topic truly held at moments in between."""

    def __init__(self, world, server, seed):
        self.dice = random.Random(seed)
        self.world = world
        self.server = server
        self.written = {topic: [b"first"] for topic in TOPICS}
        self.states = []
        for topic in TOPICS:
            write(server, topic, b"first")

    def write(self, topic=None):
        self._note_state()
        topic, value = topic or self.dice.choice(TOPICS), b"%d" % len(self.states)
        self.dice.choice([write, commit])(self.server, topic, value)
        self.written[topic].append(value)
        self._note_state()

    def restart(self):
        self.dice.choice([self.server.stop, self.server.kill])()
        self.server.start()

    def _note_state(self):
        time_ms = self.world.moment()
        self.states += [(topic, time_ms, list(values)) for topic, values in self.written.items()]

    def check(self, root):
        """Return the number of reads that failed."""
        answered = 0
        for topic, time_ms, values in self.states:
            with suppress(AmbiguousTimeError):
                assert values_at(root, topic, time_ms) == values, (topic, time_ms)
                answered += 1
        for topic, values in self.written.items():
            assert values_at(root, topic, None) == values
        return len(self.states) - answered


def jump(history, machine, durations_ms, errors_ms=ERRORS_MS, meanwhile=lambda: None):
    machine.error_ms = history.dice.choice(errors_ms)
    history.write()
    meanwhile()
    machine.run_for(history.dice.choice(durations_ms))
    history.write()
    machine.error_ms = 0
    machine.run_for(MINUTE_MS)
    history.write()
    machine.tick()


@pytest.mark.parametrize("seed", seeds(16, quick=4))
def test_broker_reads_by_time_are_right_or_fail_and_no_record_is_deleted(tmp_path, monkeypatch, seed):
    machine = Machine(World(monkeypatch))
    with machine.broker(tmp_path, CONFIG) as broker:
        history = History(machine.world, broker, seed)
        for _ in range(3):
            jump(history, machine, SHORT_MS, DOUBTED_MS)
            history.restart()
        assert history.check(tmp_path) == 0
        right_count = len(history.states)

        for _ in range(4):
            if history.dice.random() < 0.5:
                jump(history, machine, SHORT_MS + LONG_MS)
            else:  # A startup trusts the clock, so its error stays below the retention.
                machine.error_ms = history.dice.choice([3 * DAY_MS, 2 * HOUR_MS, -DAY_MS, -YEAR_MS])
                history.restart()
                history.write()
                machine.error_ms = 0
                machine.run_for(history.dice.choice(SHORT_MS + LONG_MS))
            history.restart()
            history.write()
            machine.run_for(history.dice.choice([MINUTE_MS, 70 * MINUTE_MS]))
            history.check(tmp_path)

        machine.run_for(2 * HOUR_MS)
        machine.run_for(4 * DAY_MS)
        assert history.check(tmp_path) < len(history.states) - right_count // 4


@pytest.mark.parametrize("seed", seeds(12, quick=1))
def test_reads_by_time_succeed_after_a_night_or_two_weeks_and_are_right_or_fail_after_a_year(
    tmp_path, monkeypatch, seed
):
    machine = Machine(World(monkeypatch))
    with machine.broker(tmp_path, {"retention.ms": -1}) as broker:
        history = History(machine.world, broker, seed)

        def pause(duration_ms):
            """Pause, write and restart in random order. Return the number of reads that fail on the way."""
            machine.run_for(history.dice.choice([MINUTE_MS, 70 * MINUTE_MS]))
            history.write()
            machine.world.pause(duration_ms)
            history.write()
            steps = [history.restart, history.write, lambda: machine.run_for(history.dice.choice(SHORT_MS + LONG_MS))]
            return sum(step() or history.check(tmp_path) for step in history.dice.sample(steps, 3))

        for duration_ms in history.dice.sample(PAUSES_MS, 2):
            assert pause(duration_ms) == 0
        assert pause(YEAR_MS) > 0

        for topic in TOPICS:
            history.write(topic)
        machine.tick()
        history.states.clear()
        history.write()
        assert history.check(tmp_path) == 0


@pytest.mark.parametrize("seed", seeds(6, quick=0))
def test_cluster_reads_by_time_are_right_or_fail_across_failovers(monkeypatch, seed):
    machine = Machine(World(monkeypatch))
    monkeypatch.setattr("exactlog.cluster.node.new_broker_clock", machine.new_clock)
    monkeypatch.setattr(
        "exactlog.testing.cluster._use_real_time", lambda node: isinstance(node, LeaderNode) and machine.host(node)
    )
    with Cluster(config=CONFIG | KAFKA_EXPIRY) as cluster:
        history = History(machine.world, cluster, seed)
        first = cluster.leader

        def fail_over():
            cluster.kill(cluster.leader)
            history.write()

        jump(history, machine, SHORT_MS, DOUBTED_MS, meanwhile=fail_over)
        cluster.restart(first)
        cluster.wait_in_sync()
        assert history.check(cluster.data_dir(cluster.leader)) == 0

        jump(history, machine, LONG_MS, meanwhile=fail_over)
        last = cluster.leader
        cluster.stop(last)
        assert 0 < history.check(cluster.data_dir(last)) < len(history.states)
