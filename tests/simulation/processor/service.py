"""The parts of one seed's service, and the ways to wait for it."""

import time
from dataclasses import dataclass

from exactlog.testing import Broker
from tests.simulation.processor import checker
from tests.simulation.processor.databases import Postgres, Sqlite
from tests.simulation.processor.model import SharedState
from tests.simulation.processor.orders import Orders
from tests.simulation.processor.plan import Plan
from tests.simulation.processor.supervisor import Supervisor

_POLL_S = 0.3
_POLLS_WITHOUT_PROGRESS_MAX = 300
"""At least 90 s. Polls are counted instead of seconds, because a busy machine delays them as it delays the workers."""


@dataclass
class Service:
    plan: Plan
    shared: SharedState
    broker: Broker
    orders: Orders
    workers: Supervisor
    database: Sqlite | Postgres | None

    def wait_until(self, condition, what):
        """Wait for as long as the group's offsets keep changing."""
        offsets = None
        polls = 0
        while not condition():
            self.workers.watch(_POLL_S)
            earlier, offsets = offsets, self._checked_offsets()
            polls = polls + 1 if offsets == earlier else 0
            assert polls < _POLLS_WITHOUT_PROGRESS_MAX, f"nothing advances: the search waits for {what}"

    def wait_at_most(self, seconds, condition):
        end = time.monotonic() + seconds
        while not condition() and time.monotonic() < end:
            self.workers.watch(_POLL_S)

    def has_caught_up(self):
        """Return whether the group has committed the placed orders. Redriven ones may remain."""
        offsets = self._checked_offsets()
        return all(offset < offsets.get((topic, partition), 0) for topic, partition, offset in self.orders.placed)

    def has_all_members(self):
        """Return whether the group's members are exactly the running workers."""
        return self._are_workers(self.orders.group().members)

    def is_group_settled(self):
        """Return whether every running worker is a member, and has completed the last rebalance."""
        group = self.orders.group()
        return group.state == "Stable" and self._are_workers(group.members)

    def _are_workers(self, members):
        """A member with a mark in its client id may be the only one, because the others then stand by."""
        names = sorted(member.client_id.partition("-merges-")[0] for member in members)
        has_standbys = len(members) == 1 and names != [members[0].client_id] and names[0] in self.workers.running
        return has_standbys or names == sorted(self.workers.running)

    def checked_snapshot(self):
        """Return the database's tables, or None without a database."""
        if self.database is None:
            return None
        tables = self.database.snapshot()
        checker.check_rows(tables, self.orders)
        return tables

    def _checked_offsets(self):
        offsets = self.orders.committed_offsets()
        checker.check_offsets(offsets, self.orders.placed, self.shared.finished)
        return offsets
