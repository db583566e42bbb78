"""Makes a transaction's block with an idempotency key commit whole, repeat whole, or raise.

Each `append`, `update` and `for_writing` of a block is a *step*. Its append stores the key, and the step's number in
its journal. A block that finds the key in any of its journals is a repetition, and writes no event. It succeeds if the
stored transaction accounts for all its steps.

A key is looked up in the state on which the append is conditional, so only one of two concurrent attempts commits.
"""

from collections import Counter
from collections.abc import Mapping
from secrets import token_hex

from msgspec.structs import replace

from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.commands import check_idempotency_key
from exactlog.core.journal.errors import EventIdReused
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.transaction_key_format import (
    TRANSACTION_KEY_HEADER,
    KeyStamp,
    encode_stamp,
    key_hash,
    plan_hash,
)
from exactlog.journal.append.event_ids import Original, StoredStep
from exactlog.journal.commit.pending_appends import PendingAppend
from exactlog.journal.parts import Parts
from exactlog.journal.read.view import JournalView


class Step:
    """One step of a block.

    Attributes:
        is_loaded: whether it has loaded its entity, and so has looked the key up.
        stored: the journal's appends with the key, when it was last looked up.
        is_skipped: whether it is an update that was not decided, because the block is a repetition.
        pending: its queued append.
    """

    def __init__(self, key: "TransactionKey", journal: JournalKey, number: int, *, is_update: bool) -> None:
        self.journal = journal
        self.number = number
        self.is_update = is_update
        self.is_loaded = False
        self.is_skipped = False
        self.stored: list[StoredStep] = []
        self.pending: PendingAppend | None = None
        self._key = key

    @property
    def is_replayed(self) -> bool:
        """Whether the journal has the key, so that the step gets the entity as the first attempt had it."""
        return bool(self.stored)

    @property
    def original(self) -> Original | None:
        """The step's append in the first attempt, if it had one."""
        return next((each.original for each in self.stored if each.stamp.step == self.number), None)

    @property
    def seq_nr_before(self) -> int:
        """The journal's last event when the first attempt reached this step."""
        later = (each.original.first - 1 for each in self.stored if each.stamp.step >= self.number)
        return next(later, self.stored[-1].original.last)

    async def look_up(self, parts: Parts, view: JournalView) -> None:
        """Look the key up in the view from which the entity is loaded."""
        async with parts.appender.states.lock(self.journal):
            self.stored = await self._key.find(self.journal, view)
        self.is_loaded = True


class TransactionKey:
    """The key and the steps of one block."""

    def __init__(self, parts: Parts, key: object) -> None:
        self._parts = parts
        self._text = check_idempotency_key(key)
        self._hash = key_hash(self._text)
        self._steps: list[Step] = []
        self._counts: Counter[JournalKey] = Counter()
        self._found: dict[str, str] = {}  # the plan of each stored transaction with the key, by its id

    @property
    def is_repeat(self) -> bool:
        """Whether the key has been found."""
        return bool(self._found)

    @property
    def is_known_to_be_new(self) -> bool:
        """Whether each journal's first append expects a state that lacks the key, so that no lookup remains."""
        firsts = {step.journal: step for step in reversed(self._steps) if step.pending is not None}
        return not self.is_repeat and all(step.is_loaded for step in firsts.values())

    def new_step(self, journal: JournalKey, *, is_update: bool) -> Step:
        step = Step(self, journal, self._counts[journal], is_update=is_update)
        self._counts[journal] += 1
        self._steps.append(step)
        return step

    async def find(self, journal: JournalKey, view: JournalView) -> list[StoredStep]:
        """Return a journal's appends with the key. The caller holds the journal's append lock."""
        stored = await self._parts.appender.event_ids.find_steps(journal, self._hash, view)
        self._found.update((each.stamp.transaction, each.stamp.plan) for each in stored)
        return stored

    def seal(self) -> None:
        """Add the header to the appends, when the block has ended. Raises `EventIdReused`."""
        self._check_is_one_transaction()
        transaction = token_hex(8)
        plan = self._plan(transaction)
        for order, step in enumerate(self._steps):
            if step.pending is not None:
                draft = step.pending.draft
                stamp = encode_stamp(KeyStamp(self._hash, transaction, plan, step.number, order))
                step.pending.draft = replace(draft, headers={**draft.headers, TRANSACTION_KEY_HEADER: stamp})

    async def first_results(self, views: Mapping[JournalKey, JournalView]) -> list[tuple[PendingAppend, Appended]]:
        """Return the stored result of every append, or none if the key is new. The caller holds the append locks.

        Raises:
            Conflict: another attempt has committed since an entity was loaded.
            EventIdReused: the stored transaction lacks a write of this block.
        """
        for journal, view in views.items():
            await self.find(journal, view)
        if not self.is_repeat:
            return []
        # The other attempt may have committed between two of the views, but all later views include it.
        views = {journal: await self._parts.views.load(journal) for journal in views}
        results = []
        for step in self._steps:
            if step.pending is None:
                continue
            view = views[step.journal]
            has_missed_key = step.is_loaded and not step.is_replayed
            step.stored = await self.find(step.journal, view)
            if step.stored and has_missed_key:
                raise await self._parts.appender.conflict(step.journal, step.pending.draft, view.state)
            if (original := step.original) is None:
                raise self._reused(f"without this write to journal {step.journal}")
            results.append((step.pending, Appended(original.last, *original.position)))
        self._check_is_one_transaction()
        return results

    def _reused(self, how: str) -> EventIdReused:
        return EventIdReused(
            f"the transaction was not committed: an earlier one has used the idempotency key {self._text!r:.80}, {how}",
            hint="repeat a request unchanged, and give each new request a key of its own, such as a random UUID",
        )

    def _check_is_one_transaction(self) -> None:
        has_skipped = any(step.is_skipped for step in self._steps)
        has_other_plan = any(plan != self._plan(transaction) for transaction, plan in self._found.items())
        if len(self._found) > 1 or (has_skipped and has_other_plan):
            raise self._reused("for other writes")
        orders = [each.stamp.order for step in self._steps for each in step.stored if each.stamp.step == step.number]
        if orders != sorted(orders):  # such as a refund under the key of its payment
            raise self._reused("for writes to these journals in another order")

    def _plan(self, transaction: str) -> str:
        return plan_hash(transaction, (step.journal.id for step in self._steps))
