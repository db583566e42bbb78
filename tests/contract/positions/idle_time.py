"""The ways in which days pass for a program, by default on a broker that deletes records and offsets after a week.

The result is each value once, or an error that names the cause. All programs share one broker in each case.
"""

import gc
from contextlib import ExitStack, contextmanager

import pytest

from exactlog.errors import DataLossError
from exactlog.testing import Broker
from tests.contract.positions.programs import PARTITIONS
from tests.http.support import with_client
from tests.support.broker_fixtures import KAFKA_EXPIRY

EXPIRY = KAFKA_EXPIRY | {"log.roll.ms": 7 * 86_400_000 - 1}
"""A segment stays open for a week, as on Apache Kafka. It then outlives the offsets, so a lost position repeats it."""

DAY_MS = 86_400_000


class Scene:
    def __init__(self, broker, programs):
        self.broker = broker
        self.programs = programs
        self.fed = []
        self.newest = []

    def feed(self, label, partitions=PARTITIONS):
        values = {partition: f"{label}-{partition}" for partition in partitions}
        self.newest = list(values.values())
        self.fed += self.newest
        for program in self.programs:
            program.feed(values)

    def stop_programs(self):
        for program in self.programs:
            program.stop()

    def wait(self, days):
        self.broker.clock.advance_ms(days * DAY_MS)

    def expect(self, *, has_input_expired=False):
        """Run all programs, and compare their results with the input."""
        for program in self.programs:
            program.start()
        found = {program.name: self._outcome(program) for program in self.programs}
        expected = {
            program.name: DataLossError if has_input_expired and not program.keeps_input_because else sorted(self.fed)
            for program in self.programs
        }
        wrong = {name: outcome for name, outcome in found.items() if outcome != expected[name]}
        assert not wrong, f"the input was {sorted(self.fed)}, and these outcomes are wrong: {wrong}"

    def _outcome(self, program):
        try:
            program.catch_up(self.newest)
        except DataLossError:
            return DataLossError
        return sorted(program.results())


@contextmanager
def running_scene(programs, folder, config=EXPIRY):
    """Yield a scene in which every program has processed its first input."""
    with Broker(http=True, config=config) as broker, ExitStack() as stack:
        scene = Scene(broker, [create(broker, folder / name) for name, create in programs.items()])
        for program in scene.programs:
            stack.callback(program.stop)
        scene.feed("first")
        scene.expect()
        yield scene
    gc.collect()  # A failed aiokafka producer logs when it is collected, which must not happen in another test.


def program_pauses(scene, days):
    """Input still arrives. Within a week that keeps the first segment, so a forgotten position would repeat it."""
    scene.stop_programs()
    scene.wait(days - 2)
    scene.feed("meanwhile")
    scene.stop_programs()  # The journal and the WAL were opened for the input.
    scene.wait(2)
    scene.expect()


def program_pauses_with_unread_input(scene, days):
    scene.stop_programs()
    scene.feed("unread")
    scene.stop_programs()
    scene.wait(days)
    scene.feed("last")
    scene.expect(has_input_expired=True)
    scene.expect(has_input_expired=True)  # A restart does not accept the loss.


def program_pauses_while_all_is_kept(scene, days):
    scene.stop_programs()
    scene.feed("unread")
    scene.stop_programs()
    scene.wait(days)
    scene.feed("last")
    scene.expect()


def broker_is_off(scene, days):
    """The services keep running, and outlive their sessions, producer ids and transactional ids."""
    scene.broker.kill()
    scene.wait(days)
    scene.broker.restart()
    with_client(scene.broker.bootstrap_servers, lambda client: client.list_groups())  # loads the coordinator
    scene.wait(1 / 12)  # Every periodic cleanup runs.
    scene.feed("last")
    scene.expect()


def partition_is_quiet(scene, days):
    scene.wait(days / 2)
    scene.feed("meanwhile", PARTITIONS[:1])
    scene.expect()
    scene.wait(days / 2)
    scene.feed("last")
    scene.expect()


COLUMNS = [
    pytest.param(column, days, id=f"{column.__name__}-{days}")
    for column in (program_pauses, program_pauses_with_unread_input, broker_is_off, partition_is_quiet)
    for days in (8, 400)
]
