"""The parts of a run that outlast its clients."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from exactlog.eos.blocks import retry_pause_s
from exactlog.eos.processing.backlog import Backlog
from exactlog.eos.processing.calls import Calls
from exactlog.eos.processing.positions import Positions
from exactlog.eos.processing.settings import Job

if TYPE_CHECKING:
    from exactlog.eos.processing.sql_calls import SqlCalls


@dataclass
class RunState:
    """The state that one pair of clients passes to the next. Both counters start again at each commit of a record."""

    job: Job
    positions: Positions
    calls: "Calls | SqlCalls"
    sql: "SqlCalls | None" = None
    backlog: Backlog | None = None
    failures: int = 0
    poll_overruns: int = 0

    def back_off(self) -> None:
        self.failures += 1
        self.job.pause(retry_pause_s(self.failures))
