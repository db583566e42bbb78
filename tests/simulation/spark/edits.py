"""The seeds that edit a streaming query between its restarts, also after a run that has left a batch unfinished.

Spark knows a source by its place in the query, so each topic belongs to the place that has read it first.

- An edit that keeps every topic in its place must be exact. It adds, drops or replaces a topic, or returns one.
- An edit that reorders the sources must be rejected, and the error's hint must continue exactly.
- So must an edit that moves a topic to another source, unless no record of that topic has been read.
"""

import random
import re
from collections import Counter

from tests.simulation.spark import causes
from tests.simulation.spark.cluster import HANG_S
from tests.simulation.spark.workload import Scenario
from tests.support.waiting import wait_until

_EDITS = 2
_WARNING_WAIT_S = 60
_OF_OTHER_TOPICS = "Spark knows a query's sources by their order"
_OF_MOVE = "another would read its records again"
_OF_SKIPPED_RANGE = "no longer selects, so they are skipped"


class EditScenario(Scenario):
    """Runs a query, edits it a few times, and then returns each dropped topic to its source."""

    def __init__(self, plan, *arguments, history, **others):
        super().__init__(plan, *arguments, history=history, **others)
        self._lines = history.lines
        self._random = random.Random(f"edits {plan.seed}")
        self._topics = self._job.source
        self._places = {}
        self._due = set()  # the ids that a successful run has selected
        self._is_unfinished = False

    def _run(self):
        self._job.accepts_loss = self._random.choice([True, False])
        self._job.query = [{self._new_topic(place)} for place in range(self._random.choice([1, 2, 2, 2, 3]))]
        self._job.query[0].add(self._new_topic(0, is_empty=self._random.random() < 0.3))
        crashes_before = self._random.randrange(2 * _EDITS)
        if crashes_before != 0:
            self._run_exactly()
        for step in range(_EDITS):
            if step == crashes_before:
                self._crash()
            self._topics.append(self._random.sample(sorted(self._places), 2))
            if not self._try_edit(*self._draw_edit()):
                return
        whole = [{name for name, at in self._places.items() if at == place} for place in range(len(self._job.query))]
        if whole == self._job.query or self._try_edit("return", whole):
            self._check_exact()

    def _new_topic(self, place, *, is_empty=False):
        name = f"topic-{len(self._places)}"
        self._places[name] = place
        self._topics.create(name, self._random.choice([1, 2]))
        self._topics.append([] if is_empty else [name])
        return name

    def _draw_edit(self):
        query = [set(topics) for topics in self._job.query]
        wide = [place for place, topics in enumerate(query) if len(topics) > 1]
        kinds = ["add", "replace", *["drop"] * bool(wide)]
        if len(query) > 1:
            kinds += ["reorder", "reorder", *["move"] * bool(wide)]
        kind = self._random.choice(kinds)
        place = self._random.choice(wide if kind in {"drop", "move"} else range(len(query)))
        topic = self._random.choice(sorted(query[place]))
        if kind in {"drop", "replace", "move"}:
            query[place].remove(topic)
        if kind in {"add", "replace"}:
            query[place].add(self._new_topic(place, is_empty=self._random.random() < 0.2))
        elif kind == "move":
            query[place - 1].add(topic)
        elif kind == "reorder":
            query[place], query[place - 1] = query[place - 1], query[place]
        return kind, query

    def _crash(self):
        self._topics.append(sorted(self._places))
        for _, error in self._run_with_fault():
            is_true = causes.is_true_cause(error, self._plan, has_struck=self._fault.has_struck)
            assert is_true, f"the fault does not explain the error {error.code}: {error}"
            self._is_unfinished = True

    def _try_edit(self, kind, query):
        """Run the edited query. Return False if records were skipped with a warning, or a topic has another place."""
        self._outcomes.add(f"{kind} after a crash" if self._is_unfinished else kind)
        self._note("edit", kind, str([sorted(topics) for topics in query]))
        earlier, self._job.query = self._job.query, query
        first_line = len(self._lines)
        error = self._start().result(HANG_S)
        if error is not None:
            assert error.code == "sources-changed", f"the edit does not explain the error {error.code}: {error}"
            is_wrong = kind == "reorder" or (kind == "move" and _OF_MOVE in str(error))
            assert is_wrong or (self._is_unfinished and kind != "add"), f"a correct edit failed: {error}"
            self._outcomes.add("rejected a move" if is_wrong and kind == "move" else "rejected")
            if self._has_warned(_OF_SKIPPED_RANGE, first_line):  # The replay has accepted a loss before the rejection.
                self._check_no_surplus()
                return False
            self._follow_hint(error.hint, earlier)
            return is_wrong or self._try_edit(kind, query)
        assert kind != "reorder", "the reordered sources were not rejected"
        self._is_unfinished = False
        if any(name not in query[place] for name, place in self._places.items() if self._has_read(name)):
            wait_until(lambda: self._has_warned(_OF_OTHER_TOPICS, first_line), timeout_s=_WARNING_WAIT_S)
        elif kind != "move" and self._places.keys() == set().union(*query):
            assert not self._has_warned(_OF_OTHER_TOPICS, first_line), "a query that reads all its topics has warned"
        moved = {name for place, topics in enumerate(query) for name in topics if self._places[name] != place}
        skipped = {name for name in self._places if self._has_warned(f"topic {name},.*{_OF_SKIPPED_RANGE}", first_line)}
        self._check_delivered(ignored=skipped)
        if moved or skipped:
            self._outcomes.add("moved an unread topic" if moved else "warned of skipped records")
        return not moved and not skipped

    def _follow_hint(self, hint, earlier):
        self._check_no_surplus()
        for name in re.findall(r"offsets/[.\w]*\w", hint):
            (self._job.checkpoint / name).unlink()
        self._job.query = earlier
        self._run_exactly()

    def _run_exactly(self):
        self._run_undisturbed()
        self._is_unfinished = False
        self._check_delivered()

    def _check_delivered(self, ignored=()):
        self._due |= self._topics.ids_in(set().union(*self._job.query))
        self._job.settle()
        stored = self._check_no_surplus(ignored)
        lost = sorted(self._due - self._topics.ids_in(ignored) - stored)
        assert not lost, f"{len(lost)} rows are lost: {lost[:5]}"

    def _check_no_surplus(self, ignored=()):
        """Return the ids that the target has."""
        stored = Counter(self._job.stored_ids())
        surplus = sorted({number for number, count in stored.items() if count > 1} - self._topics.ids_in(ignored))
        assert not surplus, f"{len(surplus)} rows are doubled: {surplus[:5]}"
        return set(stored)

    def _has_read(self, topic):
        return bool(self._topics.ids_in([topic]) & self._due)

    def _has_warned(self, pattern, first_line):
        return any("[WARNING]" in line and re.search(pattern, line) for line in self._lines[first_line:])
