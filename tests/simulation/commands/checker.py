"""Checks the log, and each call's result or error, against the model."""

from collections import Counter
from itertools import pairwise

from exactlog.core.journal.actions import Purge
from exactlog.core.model.error_code import ErrorCode
from tests.simulation.commands.calls import TRANSACTIONS
from tests.simulation.commands.model import State, folded
from tests.simulation.world import DEADLINE_S

OUTAGE_WAIT_S_MAX = 2.2 * DEADLINE_S


class Checker:
    """The checks of one seed. A call's *span* is the states that a journal had between its start and its end."""

    def __init__(self, scenario, retained_events):
        self._world = scenario.world
        self._scenario = scenario
        self._retained_events = retained_events
        self._states = {name: [State(-1)] for name in scenario.all_names}
        self._stored = Counter()

    def check(self):
        for name, states in self._states.items():
            for record, before, after in self._scenario.log.changes(name):
                self._world.step("model:", name, type(record.action).__name__, after)
                self._check_change(record, before, after)
                states.append(after)
        for command in self._scenario.commands:
            self._check_command(command)

    def _check_change(self, record, before, after):
        check = self._world.check
        keys = {event.get("key") for event in before.events[before.deleted :]} - {None}
        for event in after.events[len(before.events) :]:
            self._stored[event["id"]] += 1
            check(event.get("saw") in (None, folded(before.events)), "a decision missed an event", event, before)
            check(event.get("key") not in keys, "a key took effect twice", event, before)
        if isinstance(record.action, Purge) and record.action.expect.record_id is not None:
            has_expired = before.expires_ms is not None and before.expires_ms <= record.timestamp_ms
            check(has_expired, "a journal expired early", record, before)

    def _check_command(self, command):
        check, call, stored = self._world.check, command.call, self._stored[command.id]
        check(stored in (0, len(command.names)), f"{command.kind} took effect twice or in part", call)
        for name, loaded in command.loaded:
            has_existed = any(folded(state.events) == loaded for state in self._span(command, name))
            check(has_existed, "an entity had a state that did not exist during the call", call, repr(loaded))
        if call.has_returned or command.returned:
            check(getattr(self, command.kind)(command), f"{command.kind} returned a wrong result", call)
        for name, appended in zip(command.names, command.appended, strict=False):
            check(self._is_at_its_offset(command, name, appended), "a write returned a wrong offset", call, appended)
        if (outage := self._world.outage) is not None:
            check(outage.seconds_of(call) <= OUTAGE_WAIT_S_MAX, f"{command.kind} waited too long", call, outage)
        if call.error is not None:
            error = type(call.error).__name__
            check(not stored or error == "OutcomeUnknownError", f"{command.kind} took effect, but raised {error}", call)
            check(self._is_justified(command, error), f"{command.kind} raised a needless {error}", call)

    def _span(self, command, name=None):
        name = name or command.names[0]
        states = [state for state in self._states[name] if state.offset < command.ends[name]]
        earlier = sum(state.offset < command.starts[name] for state in states)
        return states[earlier - 1 :]

    # --- results ------------------------------------------------------------------------------------------------------

    def update(self, command):
        def explains(state, result):
            if self._stored[command.id] or command.key is None:
                return folded(state.events) == result and state.events[-1]["id"] == command.id
            firsts = [folded(state.events[:number]) for number in _numbers_of(command, state)]
            is_current = folded(state.events) == result and self._may_have_forgotten(command)
            return result in firsts or (is_current and self._has_key(command))

        return self._explains_each(command, explains)

    transaction = update

    def append(self, command):
        return self._explains_each(command, lambda state, result: result in _numbers_of(command, state))

    block = checked = padded = append

    def oversized(self, _command):
        return False

    def read(self, command):
        return any(_is_read_of(command, state.readable) for state in self._span(command))

    def read_backwards(self, command):
        return any(_is_read_of(command, state.readable[::-1]) for state in self._span(command))

    def read_replicated(self, command):
        """It may lag. A store shows a delete in parts, and an erasure early, so those events may be missing."""
        states = self._states[command.names]
        for state in states:
            later = [each for each in states if each.incarnation == state.incarnation]
            removed = later[-1].deleted if later[-1] is states[-1] else len(state.events)
            kept = [each for each in state.readable if each[0] > removed or each in command.returned]
            if _is_read_of(command, kept):
                return True
        return False

    def pointer(self, command):
        return any(len(state.events) == (command.call.result or 0) for state in self._span(command))

    def delete(self, command):
        return self._was_purged(command) or self._span(command)[-1].deleted >= (command.to or 0)

    def erase(self, command):
        if not command.call.result:
            return True
        start = command.starts[command.names]
        numbers = [number for offset, number in self._retained_events[command.names] if offset < start]
        if command.to is None:
            return self._was_purged(command) and not numbers
        return self.delete(command) and all(number > command.to for number in numbers)

    def purge(self, command):
        return State(command.call.result) in self._span(command)

    def snapshot(self, _command):
        return True  # later loads show a wrong snapshot, and `_check_change` a wrong expiry

    expire = snapshot

    def _is_at_its_offset(self, command, name, appended):
        if appended is None:  # a repeated block skips the update of a journal that has forgotten the key
            return not self._stored[command.id] and self._may_have_forgotten(command)
        return any(
            (state.offset, len(state.events)) == (appended.offset, appended.seq_nr)
            and len(before.events) < appended.seq_nr
            and appended.seq_nr in _numbers_of(command, state)
            for before, state in pairwise(self._states[name])
        )

    def _explains_each(self, command, explains):
        results = zip(command.names, command.call.result, strict=True)
        return all(any(explains(state, result) for state in self._span(command, name)) for name, result in results)

    def _has_key(self, command):
        return any(_numbers_of(command, state) for name in command.names for state in self._span(command, name))

    def _may_have_forgotten(self, command):
        """Return whether one of the journals had deleted or purged any event by the end of the call."""
        return any(
            (state.deleted or not state.events) and 0 <= state.offset < command.ends[name]
            for name in command.names
            for state in self._states[name]
        )

    # --- errors -------------------------------------------------------------------------------------------------------

    def _is_justified(self, command, error):
        call = command.call
        has_rival = any(len(self._span(command, name)) > 1 for name in command.names)
        match error:
            case "Conflict":
                has_failed = any(not state.meets(command.expect) for state in self._span(command))
                return has_rival if command.kind in ("transaction", "checked") else has_failed
            case "KafkaError":
                return self._is_rightly_rejected(command)
            case "JournalDeleted":
                has_lost = self._may_have_forgotten if command.kind == "read_replicated" else self._has_lost_events
                return bool(command.returned) and has_lost(command)
            case "JournalInputError" if command.kind == "snapshot":  # a newer snapshot can hide the state's number
                return has_rival or self._is_all_erased(command)
            case "JournalInputError":
                return command.kind == "erase" and self._was_purged(command)
            case "SnapshotMissing":
                return any(self._has_careless_delete(command, name) for name in command.names)
            case "EventIdReused":  # one of the two journals has forgotten the key
                return len(command.names) > 1 and self._may_have_forgotten(command)
            case "OutcomeUnknownError":
                may_be_unknown = self._world.had_loss(call) or self._is_untraceable(command)
                return may_be_unknown and call.error.kafka_error is not ErrorCode.MESSAGE_TOO_LARGE
            case "Retriable" | "JournalBusyError" | "_StalledError" | "UnavailableError":
                return self._world.had_loss(call) or self._was_overtaken(command, has_rival=has_rival)
        return False

    def _is_rightly_rejected(self, command):
        call = command.call
        if command.kind == "oversized":
            return call.error.kafka_error is ErrorCode.MESSAGE_TOO_LARGE
        # An erasure that is trimmed before the broker gets to it has to be repeated.
        return "has no record at offset" in str(call.error) and self._scenario.first_trim <= call.end

    def _is_all_erased(self, command):
        state = self._span(command)[0]
        erased_to = {other.to for other in self._scenario.commands if other.kind == "erase"}
        return not state.readable and state.deleted in erased_to

    def _is_untraceable(self, command):
        """Return whether neither the log nor the store may still have the evidence of a write's outcome."""
        has_no_rows = self._has_lost_events(command) or not self._span(command)[0].readable
        return has_no_rows and self._scenario.first_trim <= command.call.end

    def _was_overtaken(self, command, *, has_rival):
        if "other writers" in str(command.call.error):
            return has_rival or command.kind in TRANSACTIONS
        return command.kind == "erase" and self._was_purged(command)

    def _was_purged(self, command):
        return any(not state.events for state in self._span(command)[1:])

    def _has_lost_events(self, command):
        span = self._span(command)
        return self._was_purged(command) or span[-1].deleted > span[0].deleted

    def _has_careless_delete(self, command, name):
        """Return whether a worker deleted events because a snapshot of an earlier incarnation covered them."""
        incarnations = {state.incarnation for state in self._span(command, name)}
        return any(
            self._was_purged(other) and any(state.incarnation in incarnations for state in self._span(other)[1:])
            for other in self._scenario.commands
            if other.to is not None and not other.keeps_state and other.names == name
        )


def _numbers_of(command, state):
    """Return the numbers of the events that a command has written, or an earlier one with its key."""
    field, value = ("id", command.id) if command.key is None else ("key", command.key)
    return [number for number, event in enumerate(state.events, 1) if event.get(field) == value]


def _is_read_of(command, events):
    """Return whether a read has returned these events, or the first of them before it failed."""
    return command.returned == (events if command.call.has_returned else events[: len(command.returned)])
