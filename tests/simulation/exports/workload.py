"""One seed: rounds that write records and export them, each with a fault at one step of the export.

| Fault | At its step |
|---|---|
| kill | The table's files are copied, and put back when the export has ended. That undoes all its cleanup |
| interrupt | Ctrl-C is pressed |
| error | The storage fails, before or after the call has taken effect |
| pause | The export waits while other exports and the table's owner work |
| restore | The log is replaced by its backup and gets other records. A second export may accept the loss |
"""

import errno
import json
import random
import shutil
from collections import Counter
from itertools import count
from tempfile import mkdtemp

import pytest

from exactlog.client import NewRecord
from exactlog.errors import ExactlogError
from exactlog.pipeline.export.run import following
from tests.simulation.exports.model import PARTITIONS, Model, Record, Row
from tests.simulation.exports.steps import reporting_steps
from tests.simulation.exports.tables import OwnedDelta, OwnedIceberg, OwnedParquet, age_files
from tests.support.spark_in_process import SparkInProcess

KINDS = [(OwnedDelta, False), (OwnedIceberg, False), (OwnedDelta, True), (OwnedIceberg, True), (OwnedParquet, False)]
"""The format, and whether it is an upsert. Consecutive seeds take them in turn."""

_TOPIC = "orders"
_ROUNDS = 4
_SHOPS = ["New York", "a/b 50%", "Köln", None]
_FAULTS = ["kill", "kill", "interrupt", "error", "error", "pause", "pause", "pause"]


class Killed(BaseException):
    """Ends an export whose process is taken to have died."""


class Scenario:
    """Its methods raise `AssertionError` when a promise is broken.

    Args:
        log: a `ChangingLog`.
        note: receives the kind and the details of each event.
    """

    def __init__(self, seed, log, note):
        table_class, self.is_upsert = KINDS[seed % len(KINDS)]
        self.random = random.Random(seed)
        self.note = note
        self.table = table_class(log.root / "table")
        self.model = Model(is_upsert=self.is_upsert)
        self.usual_steps = Counter({"before os.fsync": 6, "after os.fsync": 6})  # Those of the last successful export.
        self.arguments = self.random.choice([{"bootstrap": log.broker.bootstrap_servers}, {"path": log.data_dir}])
        self.arguments |= {"partition_by": self.random.choice([[], [], ["shop"]]), "flatten": True, "topics": [_TOPIC]}
        self.arguments |= {"upsert": True} if self.is_upsert else {}
        self._log = log
        self._numbers = count(1)
        self._notes_from = self.random.randrange(25)
        self._fractions_from = float("inf") if table_class is OwnedParquet else self.random.randrange(40)
        self._backup = None
        self._may_report_loss = False

    def run(self):
        self.note(type(self.table).__name__.removeprefix("Owned"), self.arguments)
        self._log.broker.create_topic(_TOPIC, PARTITIONS)
        if self.random.random() < 0.7:  # Otherwise the first faults strike while the table is created.
            self.produce()
            self.export()
        backup_round = self.random.randrange(1, _ROUNDS + 1)
        restore_round = backup_round + self.random.randrange(2)
        for number in range(_ROUNDS):
            if number == backup_round:
                self._backup = self._log.back_up(), len(self.model.records)
            self.produce()
            fault = "restore" if number == restore_round else self.random.choice(_FAULTS)
            self.export(fault, follows=self.random.random() < 0.3)
            if fault == "restore" and self._backup is not None:  # The export never reached that step.
                self.restore()
            if self.random.random() < 0.4:
                self.do_chore()
            if self.random.random() < 0.2:
                self.note("eight days")
                age_files(self.table.address)
        self.produce()
        self.export()

    def produce(self):
        records = [self._new_record() for _ in range(self.random.randint(1, 4))]

        async def write(client):
            for each in records:
                fields = each.row and {name: cell for name, cell in each.row._asdict().items() if cell is not None}
                value = fields and json.dumps(fields).encode()
                await client.produce(_TOPIC, [NewRecord(value, each.key.encode())], partition=each.partition)

        self._log.run(write)
        self.model.records += records
        self.note("write", *(f"{each.number}:{each.key}{'' if each.row else ':deleted'}" for each in records))

    def _new_record(self):
        number, key = next(self._numbers), self.random.randrange(6)
        shop = "north" if number == 1 else self.random.choice(_SHOPS)  # The first record gives each column its type.
        total = number + 0.5 if number >= self._fractions_from else number
        row = Row(number, shop, total, f"note {number}" if number >= self._notes_from else None)
        is_tombstone = self.is_upsert and number > 1 and self.random.random() < 0.25
        return Record(number, key % PARTITIONS, f"k{key}", None if is_tombstone else row)

    def export(self, fault=None, *, follows=False, is_second=False):
        """Run an export. If it reports a restored log, follow the hint, and run it again with the loss accepted."""
        is_after_restore = self._may_report_loss
        attempt = _Attempt(self, fault, follows=follows)
        outcome = attempt.run()
        if outcome == "log-replaced" and self._may_report_loss:
            self.model.is_loss_accepted = True
            attempt = _Attempt(self, None if fault == "restore" else fault, follows=False)
            outcome = attempt.run(accept_loss=["log-replaced"])
        is_locked_out = is_second and isinstance(self.table, OwnedParquet)
        assert outcome == "done" or attempt.is_disturbed or is_locked_out, f"an undisturbed export failed: {outcome}"
        if outcome == "done" and is_after_restore and not is_second:
            self._may_report_loss = False

    def restore(self):
        (put_back, record_count), self._backup = self._backup, None
        self.note("restored log", f"with {record_count} records")
        put_back()
        self.model.restore(record_count)
        self._may_report_loss = True
        for _ in range(self.random.randrange(4)):
            self.produce()
        if self.random.random() < 0.4:
            self.export(is_second=True)

    def let_others_work(self):
        if self.random.random() < 0.7:
            if self.random.random() < 0.7:
                self.produce()
            self.export(self.random.choice([None, None, "interrupt"]), is_second=True)
        for _ in range(self.random.randrange(3)):
            self.do_chore()

    def do_chore(self):
        if self.table.chores and self.table.exists():
            chore = self.random.choice(self.table.chores)
            self.note(chore)
            getattr(self.table, chore)()

    def check(self, required=()):
        for reader, rows in self.table.read().items():
            for partition in range(PARTITIONS):
                own = [Row(*map(row.get, Row._fields)) for row in rows if row["_log_partition"] == partition]
                self.model.check(reader, partition, own, required)


class _Attempt:
    """One run of an export, with at most one fault.

    A following run has four passes. The first succeeds, so that later ones are retried, and the second has the fault.
    The third may fail on a commit that another export made meanwhile. The fourth must leave the table complete.
    """

    def __init__(self, scenario, fault, *, follows):
        self.is_disturbed = False
        self._scenario = scenario
        self._fault = fault
        self._follows = follows
        self._pass = 1
        self._required = list(scenario.model.records)
        self._steps = Counter()
        self._files_at_kill = None
        self._violation = None
        # Choosing the name first makes a rare step, such as the commit, as likely as a frequent one.
        step = scenario.random.choice(sorted(scenario.usual_steps))
        if fault == "restore" and scenario.random.random() < 0.5:
            step = "before SparkInProcess.range"  # The export has planned, and has not read yet.
        occurrence = scenario.random.randint(1, scenario.usual_steps[step] or 2)
        self._fault_at = (2 if self._follows else 1, step, occurrence)

    def run(self, **arguments):
        """Run the export, check the table, and return `done`, the code of the error, or the fault that ended it."""
        scenario, table = self._scenario, self._scenario.table
        arguments |= {table.in_steps_of: scenario.random.choice([2**30, 2**30, 300]), "bytes_per_task": 300}
        arguments |= {"follow": True, "interval_s": 1} if self._follows else {}
        scenario.note("following export" if self._follows else "export", arguments)
        outcome, detail = "done", ""
        try:
            with pytest.MonkeyPatch.context() as patch, reporting_steps(self._at_step):
                patch.setattr(following, "_RETRY_S_MIN", 0)
                patch.setattr(following, "_pause", self._between_passes)
                table.run(SparkInProcess(), target=table.address, **scenario.arguments, **arguments)
        except ExactlogError as error:
            outcome, detail = error.code, error
        except Killed, KeyboardInterrupt:
            if not self.is_disturbed:
                raise
            outcome = self._fault
        if self._violation is not None:
            raise self._violation
        scenario.note(f"ended as {outcome}", detail)
        if self._files_at_kill is not None:
            shutil.rmtree(table.address, ignore_errors=True)
            shutil.move(self._files_at_kill, table.address)
        if outcome == "done" and not self._follows:
            scenario.usual_steps = self._steps
        scenario.check(self._required if outcome == "done" else ())
        return outcome

    def _between_passes(self, *_):
        if self._pass == 4:
            return False
        with reporting_steps(None):
            if self._pass < 3:
                self._scenario.check(() if self.is_disturbed else self._required)
            if self._pass == 1 or (self._pass == 2 and self._scenario.random.random() < 0.5):
                self._scenario.produce()
        self._pass += 1
        self._required = list(self._scenario.model.records)
        self._steps = Counter()
        return True

    def _at_step(self, step):
        self._steps[step] += 1
        if self._fault is None or (self._pass, step, self._steps[step]) != self._fault_at:
            return
        self.is_disturbed = True
        scenario = self._scenario
        scenario.note(self._fault, step, self._steps[step])
        if self._fault == "error":
            raise OSError(errno.EIO, "Input/output error")
        if self._fault == "interrupt":
            raise KeyboardInterrupt
        if self._fault == "kill":
            self._files_at_kill = mkdtemp(dir=scenario.table.address.parent)
            if scenario.table.address.exists():
                shutil.copytree(scenario.table.address, self._files_at_kill, dirs_exist_ok=True)
            raise Killed
        try:
            scenario.restore() if self._fault == "restore" else scenario.let_others_work()
        except Exception as error:  # The waiting export would take it for a failure of its own.
            self._violation = error
            raise Killed from error
