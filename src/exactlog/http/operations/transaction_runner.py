"""Runs one request as one Kafka transaction, exactly once if it has an idempotency key.

Requests borrow transactional ids from a fixed pool, so that the coordinator's state does not grow with their number.
Every attempt begins with InitProducerId, which ends any transaction that the id's previous borrower left behind.

A request with a key looks up the key's newest receipt (see `idempotency_keys`):

    none, aborted or expired   run a new attempt
    committed                  return the stored result; 422 if the request differs, 409 if its topic was recreated
    open                       fence the abandoned attempt, wait for its marker, and look again

An attempt sends EndTxn only after its receipt is acknowledged. An attempt without a visible receipt can therefore never
commit, and one with an open receipt is decided by the fence. Requests with the same key run one after another.
Each principal has its own keys.

Requests with an `expected_offset` in the same group also run one after another. Each first waits until no transaction
has pending offsets of the group, so an earlier attempt with an unknown outcome is decided before the comparison. It
compares again after it has sent its offsets, because a reset in between would otherwise be overwritten.
"""

import asyncio
import hashlib
import logging
from asyncio.tasks import sleep
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

import msgspec
from msgspec import UNSET, Struct
from msgspec.structs import astuple

from exactlog.broker.security.audit import HTTP, resource
from exactlog.client.offset_reset import kept_metadata
from exactlog.client.transactions import ONGOING, OutcomeUnknownError, TransactionalProducer
from exactlog.client.wire.record_distributor import stamp
from exactlog.core.log.positions import PartitionHistory, ReadPosition, check_continuity
from exactlog.core.model.authorization import ANONYMOUS, Operation, ResourceType
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.security.certificates import former_spelling
from exactlog.http.caller import Caller
from exactlog.http.limits import BROKER_TIMEOUT_MS, TRANSACTIONS_IN_FLIGHT_MAX
from exactlog.http.log_ids import check_log_id
from exactlog.http.models import OffsetInput, WriteResult, Written
from exactlog.http.operations.appends import choose_partitions, writable_topic
from exactlog.http.operations.idempotency_keys import KEYS_TOPIC, KeyIndex, Receipt, receipt_record, valid_receipt
from exactlog.http.problems import ProblemError, as_problem, invalid, outcome_unknown

_logger = logging.getLogger(__name__)

_IDS: Final = tuple(f"exactlog-http-{number}" for number in range(TRANSACTIONS_IN_FLIGHT_MAX))
_TRANSACTION_TIMEOUT_MS: Final = 60_000
_POLL_S: Final = 0.005


class TopicRecord(Struct, frozen=True):
    """A record and its destination. Without a partition, the key selects one."""

    topic: str
    partition: int | None
    record: NewRecord


class TransactionRunner:
    """The transactional ids and idempotency keys of one HTTP server."""

    def __init__(self) -> None:
        self._free_ids = list(reversed(_IDS))
        self._has_free_id = asyncio.Semaphore(len(_IDS))
        self._keys = KeyIndex()
        self._running: dict[tuple[str, str], asyncio.Event] = {}

    async def run(
        self, caller: Caller, records: Sequence[TopicRecord], offsets: Sequence[OffsetInput], key: str | None
    ) -> WriteResult:
        """Commit the records and offsets together. After any error except an unknown outcome, neither is committed."""
        if not records and not offsets:
            raise invalid("the transaction has no records and no offsets")
        require_transactions(caller)
        if key is None:
            return _result(records, await self._attempt_if_expected(caller, records, offsets, None))
        fingerprint = hashlib.sha256(_canonical(records, offsets)).hexdigest()
        principal = former_spelling(caller.identity.principal)  # stored receipts have this spelling
        own_key = key if principal == ANONYMOUS else f"{principal}\0{key}"  # a header cannot contain NUL
        async with self._exclusive(("key", own_key)):
            receipt = await self._earlier_receipt(caller, own_key)
            if receipt is None:
                self._keys.check_has_room()
                positions = await self._attempt_if_expected(caller, records, offsets, (own_key, fingerprint))
                return _result(records, positions)
        if receipt.request != fingerprint:
            detail = f"idempotency key {key!r} was already used for a different request; nothing was written"
            raise ProblemError(422, "payload-differs", detail, hint="Use a new key for a new request.")
        _check_same_topics(caller, records, receipt)
        return _result(records, receipt.positions, replayed=True)

    async def recover(self, caller: Caller) -> None:
        """Abort the transactions that a crash left open, so that consumers need not wait for their timeout."""
        services = caller.services
        if services.transactions.is_enabled and services.topics.by_name(TRANSACTION_STATE) is not None:
            try:
                await self._fence_abandoned(caller)
            except ExactlogError as error:
                _logger.warning("interrupted HTTP transactions stay open until a retry or their timeout: %s", error)

    @asynccontextmanager
    async def _exclusive(self, key: tuple[str, str]) -> AsyncIterator[None]:
        while key in self._running:
            await self._running[key].wait()
        self._running[key] = asyncio.Event()
        try:
            yield
        finally:
            self._running.pop(key).set()

    @asynccontextmanager
    async def _borrow_id(self, wanted: str | None = None) -> AsyncIterator[str]:
        """Borrow a transactional id, preferably `wanted`."""
        async with self._has_free_id:
            borrowed = wanted if wanted is not None and wanted in self._free_ids else self._free_ids[-1]
            self._free_ids.remove(borrowed)
            try:
                yield borrowed
            finally:
                self._free_ids.append(borrowed)

    async def _earlier_receipt(self, caller: Caller, key: str) -> Receipt | None:
        """Return the receipt of the key's committed attempt, or None once it is certain that there is none."""
        log = await self._keys.catch_up(caller)
        found = self._keys.newest(log, key)
        if found is not None and found.state == "open":
            try:
                async with asyncio.timeout(BROKER_TIMEOUT_MS / 1000):
                    await self._fence_abandoned(caller)
                    while (found := self._keys.newest(log, key)) is not None and found.state == "open":
                        await sleep(_POLL_S)
            except (TimeoutError, ExactlogError) as error:
                cause = f"an earlier attempt with this key could not be settled ({str(error) or 'timed out'})"
                raise outcome_unknown(cause, has_key=True) from error
        return None if found is None or found.state == "aborted" else valid_receipt(caller, found)

    async def _fence_abandoned(self, caller: Caller) -> None:
        """Abort the open transactions of the pool that no request is running. The coordinator finishes decided ones."""
        client = await caller.client()
        for listing in await client.list_transactions(states=[ONGOING]):
            if listing.transactional_id in self._free_ids:
                async with self._borrow_id(listing.transactional_id) as borrowed:
                    await client.fence_producers(borrowed, timeout_ms=timeout_of(caller))

    async def _attempt_if_expected(
        self,
        caller: Caller,
        records: Sequence[TopicRecord],
        offsets: Sequence[OffsetInput],
        key_and_fingerprint: tuple[str, str] | None,
    ) -> list[tuple[int, int]]:
        """Run `_attempt`, unless a group is not at its expected offset."""
        for offset in offsets:
            caller.topic(offset.topic, Operation.READ, offset.partition)
        async with AsyncExitStack() as locks:
            for group in _conditional_groups(offsets):
                caller.require(Operation.READ, ResourceType.GROUP, group)
                await locks.enter_async_context(self._exclusive(("group", group)))
            await _check_expected_offsets(caller, offsets, is_stable=True)
            return await self._attempt(caller, records, offsets, key_and_fingerprint)

    async def _attempt(
        self,
        caller: Caller,
        records: Sequence[TopicRecord],
        offsets: Sequence[OffsetInput],
        key_and_fingerprint: tuple[str, str] | None,
    ) -> list[tuple[int, int]]:
        """Run one transaction, and return the partition and offset of each record."""
        batches, topic_ids = _batches(caller, records), list(_topic_ids(caller, records).values())
        groups: defaultdict[str, dict[TopicPartition, Offset]] = defaultdict(dict)
        for offset in offsets:
            groups[offset.group][TopicPartition(offset.topic, offset.partition)] = Offset(offset.offset)
        client = await caller.client()
        async with self._borrow_id() as transactional_id:
            async with client.transactional_producer(transactional_id, timeout_ms=timeout_of(caller)) as producer:
                try:
                    await producer.begin()
                    now_ms = caller.services.clock.now_ms()
                    positions = await _produce(producer, records, batches, now_ms=now_ms)
                    for group, group_offsets in groups.items():
                        mark = await _mark_after_reset(caller, group, offsets)
                        await producer.send_offsets(group, group_offsets, metadata=mark)
                    await _check_expected_offsets(caller, offsets, is_stable=False)
                    if key_and_fingerprint is not None:
                        key, fingerprint = key_and_fingerprint
                        record = receipt_record(key, Receipt(fingerprint, positions, topic_ids=topic_ids))
                        now_ms = caller.services.clock.now_ms()
                        await producer.produce(KEYS_TOPIC, [stamp(record, now_ms=now_ms)], partition=0)
                except ExactlogError as error:
                    is_denial = as_problem(error).problem.status == 403
                    error.hint = f"Nothing was committed. {error.hint if is_denial else ''}".strip()
                    raise
                try:
                    await producer.commit()
                except OutcomeUnknownError as error:
                    raise outcome_unknown(error, has_key=key_and_fingerprint is not None) from error
            _report_resets(caller, offsets)
            await _wait_for_markers(caller, transactional_id)
        return positions


def _conditional_groups(offsets: Sequence[OffsetInput]) -> list[str]:
    """Return the groups with an expected offset. They are sorted, so that requests lock them in the same order."""
    return sorted({each.group for each in offsets if each.expected_offset is not UNSET})


async def _check_expected_offsets(caller: Caller, offsets: Sequence[OffsetInput], *, is_stable: bool) -> None:
    """Raise a 409 problem if a group's committed offset is not the expected one, or the new one is not in the log."""
    committed = {
        group: await (await caller.client()).list_committed_offsets(group, is_stable=is_stable)
        for group in _conditional_groups(offsets)
    }
    for each in offsets:
        if each.expected_offset is UNSET:
            continue
        topic_partition = TopicPartition(each.topic, each.partition)
        found = committed[each.group].get(topic_partition)
        current = None if found is None else int(found.offset)
        if current != each.expected_offset:
            actual = "has no offset" if current is None else f"is at offset {current}"
            detail = f"group {each.group} {actual} in {topic_partition}, not at expected_offset; nothing was committed"
            hint = "Read the records again from current_offset."
            raise ProblemError(409, "offset-conflict", detail, hint=hint, current_offset=current)
    for each in offsets:
        if each.expected_offset is not UNSET or each.log_id is not UNSET:
            await _check_is_in_log(caller, each)


async def _check_is_in_log(caller: Caller, offset: OffsetInput) -> None:
    """Reject an offset that the worker cannot have read in this log, because the group would skip records."""
    log = await caller.log(offset.topic, offset.partition, Operation.READ)
    hint = "Read the group's offset and the records again."
    if offset.log_id is not UNSET:
        check_log_id(log, offset.log_id, hint=hint)
    if offset.offset > log.high_watermark:
        detail = (
            f"offset {offset.offset} is past the end of {log.topic_partition}, which is offset {log.high_watermark}; "
            "nothing was committed"
        )
        raise ProblemError(409, "log-changed", detail, hint=hint)


def _is_reset(offset: OffsetInput) -> bool:
    """Return whether an offset is anything but a worker's progress from an expected offset."""
    return offset.expected_offset is UNSET or offset.offset < (offset.expected_offset or 0)


async def _mark_after_reset(caller: Caller, group: str, offsets: Sequence[OffsetInput]) -> str:
    """Return the metadata for a group's offsets, so that a `Processor` keeps its mark if the request resets them."""
    if not any(each.group == group and _is_reset(each) for each in offsets):
        return ""
    if not caller.allows(Operation.READ, ResourceType.GROUP, group):
        return ""  # the broker then rejects the offsets, and its error names what the commit needs
    committed = await (await caller.client()).list_committed_offsets(group)
    return kept_metadata(each.metadata for each in committed.values())


def _report_resets(caller: Caller, offsets: Sequence[OffsetInput]) -> None:
    """Write the offsets that the request has reset to the audit log."""
    audit = caller.services.access.audit
    for each in offsets if audit.is_on else ():
        if _is_reset(each):
            change = {"action": "set-offsets", **resource(ResourceType.GROUP, each.group), "result": "ok"}
            details = {"topic": each.topic, "offsets": {each.partition: each.offset}}
            audit.change(caller.requester(), HTTP, change | details, may_flood=True)


def _batches(caller: Caller, records: Sequence[TopicRecord]) -> dict[TopicPartition, list[int]]:
    """Check every destination before anything is written, and return the indexes of each partition's records."""
    by_topic: defaultdict[str, list[int]] = defaultdict(list)
    for index, each in enumerate(records):
        by_topic[each.topic].append(index)
    batches: defaultdict[TopicPartition, list[int]] = defaultdict(list)
    for name, indexes in by_topic.items():
        topic = writable_topic(caller, name, max(records[index].partition or 0 for index in indexes))
        chosen = choose_partitions(topic, [records[index].record for index in indexes])
        for index, by_key in zip(indexes, chosen, strict=True):
            given = records[index].partition
            batches[TopicPartition(name, by_key if given is None else given)].append(index)
    return batches


def _topic_ids(caller: Caller, records: Sequence[TopicRecord]) -> dict[str, str]:
    """Return the current id of each topic, in the order in which the records first name it."""
    names = dict.fromkeys(each.topic for each in records)
    return {name: str(writable_topic(caller, name).topic_id) for name in names}


def _check_same_topics(caller: Caller, records: Sequence[TopicRecord], receipt: Receipt) -> None:
    """Reject a replay whose records were deleted with their topic. A restore rolls the receipt back with them."""
    for (name, topic_id), written_id in zip(_topic_ids(caller, records).items(), receipt.topic_ids, strict=False):
        history = PartitionHistory(topic_id=topic_id, start_offset=0, end_offset=0)
        if (change := check_continuity(ReadPosition(0, written_id), history)) is not None:
            detail = f"this request was committed, but its records in topic {name} no longer exist: {change.reason}"
            raise ProblemError(409, "log-changed", detail, hint="Use a new idempotency key to write them again.")


async def _produce(
    producer: TransactionalProducer,
    records: Sequence[TopicRecord],
    batches: dict[TopicPartition, list[int]],
    *,
    now_ms: int,
) -> list[tuple[int, int]]:
    positions = [(0, 0)] * len(records)

    async def produce_to(key: TopicPartition, indexes: list[int]) -> None:
        stamped = [stamp(records[index].record, now_ms=now_ms) for index in indexes]
        produced = await producer.produce(key.topic, stamped, partition=key.partition)
        for index, each in zip(indexes, produced, strict=True):
            assert each.offset is not None, "this broker reports the offsets of a retried batch"
            positions[index] = (key.partition, each.offset)

    # Wait for all of them, because no write may be in flight when the transaction is aborted.
    for outcome in await asyncio.gather(*(produce_to(*batch) for batch in batches.items()), return_exceptions=True):
        if outcome is not None:
            raise outcome
    return positions


async def _wait_for_markers(caller: Caller, transactional_id: str) -> None:
    """Wait briefly for the commit markers, which may follow the response to EndTxn, so that reads see the records."""
    for _ in range(int(1 / _POLL_S)):
        if not caller.services.transactions.is_ending(transactional_id):
            return
        await sleep(_POLL_S)


def _canonical(records: Sequence[TopicRecord], offsets: Sequence[OffsetInput]) -> bytes:
    """Encode a request independently of its JSON formatting. Receipts store a hash of this, so it must not change."""
    rows = [
        (each.topic, each.partition, each.record.key, each.record.value, each.record.headers, each.record.timestamp_ms)
        for each in records
    ]
    return msgspec.msgpack.encode((rows, [[part for part in astuple(each) if part is not UNSET] for each in offsets]))


def _result(records: Sequence[TopicRecord], positions: list[tuple[int, int]], *, replayed: bool = False) -> WriteResult:
    return WriteResult([Written(each.topic, *at) for each, at in zip(records, positions, strict=True)], replayed)


def require_transactions(caller: Caller) -> None:
    """Raise a 403 problem if the broker runs no transactions."""
    if not caller.services.transactions.is_enabled:
        raise ProblemError(403, "not-allowed", "transactions are disabled", hint="Set transactions.enabled=true.")


def timeout_of(caller: Caller) -> int:
    """Return the timeout of the server's own transactions in ms, which the broker's maximum can shorten."""
    return min(_TRANSACTION_TIMEOUT_MS, caller.services.config.transaction_max_timeout_ms)
