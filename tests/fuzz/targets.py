"""The fuzz targets. Each parses arbitrary bytes, and may raise only the errors that its parser documents.

A target corrects the checksums of its input, because a fuzzer cannot guess them. It returns whether the input was
valid, so that a test can show that the seeds reach the end of the parser.
"""

import gzip
import re
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple
from uuid import UUID

import msgspec
from crc32c import crc32c

from exactlog.core.cluster import link_format as link
from exactlog.core.cluster import replication_log_format as replication
from exactlog.core.cluster.member import Tail
from exactlog.core.codec.compression import Compression
from exactlog.core.codec.message_codec import decode, decoder, encode_bytes
from exactlog.core.deltalog import commit_journal_format as journal
from exactlog.core.deltalog.canonical_json import NO_CRC
from exactlog.core.deltalog.checkpoint_format import decode_checkpoint, encode_checkpoint
from exactlog.core.deltalog.commit_format import DeltaCommit, Operation, TableMetadata, decode_commit, encode_commit
from exactlog.core.deltalog.compacted_format import Pack
from exactlog.core.deltalog.compressed_format import BLOCK_BYTES, compress_lines
from exactlog.core.deltalog.log_path import CompactedName
from exactlog.core.deltalog.table_state import SegmentDetails, TableState
from exactlog.core.log.compaction import KeyOffsets
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.limits import REQUEST_ENTRIES_MAX
from exactlog.core.protocol.api_keys import APIS
from exactlog.core.protocol.headers import RequestHeader, decode_request_header, encode_request_header
from exactlog.core.record import batch_format, record_scan
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_validation import validate_produced
from exactlog.core.record.control_record_format import TransactionMarker, decode_marker_batch
from exactlog.core.record.record_format import decode_records, open_records
from exactlog.core.record.record_validation import RecordRules, RequestBudget, ValidRecords, validate_quickly
from exactlog.core.security import sasl
from exactlog.core.security.credentials import ScramMechanism, derive_credential
from tests.support.raw_client import Topic
from tests.support.stored_bytes import build_marker_batch
from tests.support.valid_requests import VALID_REQUESTS
from tests.unit.core.record.test_record_scan import INTERPRETED, checked, decoded


class Target(NamedTuple):
    run: Callable[[bytes], bool]
    seeds: Callable[[], Iterable[bytes]]


# --- requests ---------------------------------------------------------------------------------------------------------


def request(data):
    try:
        header, offset = decode_request_header(data)
        api, version = APIS.get(header.api_key), header.api_version
        if api is None or version not in api.versions:
            return False
        message, _ = decoder(api.request, version, entries_max=REQUEST_ENTRIES_MAX)(data, offset)
    except DecodeError:
        return False
    encoded = encode_bytes(message, version)
    assert encode_bytes(decode(api.request, version, encoded), version) == encoded
    return True


def request_seeds():
    for key, build in VALID_REQUESTS.items():
        for version in range(APIS[key].versions.lowest, APIS[key].versions.highest + 1):
            header = RequestHeader(api_key=key, api_version=version, correlation_id=1, client_id="fuzz")
            yield encode_request_header(header) + encode_bytes(build(Topic("orders", UUID(int=1)), version), version)


# --- record batches ---------------------------------------------------------------------------------------------------

RULES = RecordRules(batch_bytes_max=1_000_000)


def record_batch(data):
    if len(data) < batch_format.BATCH_OVERHEAD:
        return isinstance(validate_produced(data, RULES), ValidRecords)
    batch = bytearray(data)
    struct.pack_into(">i", batch, 8, len(batch) - batch_format.LENGTH_OVERHEAD)
    batch_format.CRC.pack_into(batch, batch_format.CRC_POSITION, batch_format.checksum(batch, 0, len(batch)))
    header = batch_format.BatchHeader(*batch_format.HEADER.unpack_from(batch))
    content = data[batch_format.BATCH_OVERHEAD :]
    assert _scanned(record_scan, content, header) == _scanned(INTERPRETED, content, header)
    verdict = validate_produced(batch, RULES)
    if isinstance(verdict, ValidRecords):  # every reader must accept what the broker stores
        assert len(list(decode_records(verdict.batch))) == header.record_count
        KeyOffsets(0).take(verdict.header, open_records(verdict.batch, verdict.header))
        assert validate_quickly(batch, header, RULES, RequestBudget()) in (verdict, None)
        return True
    try:
        if header.is_control:
            return decode_marker_batch(batch) is not None
        list(decode_records(batch))
    except DecodeError:
        pass
    return False


def _scanned(scanner, content, header):
    outcomes, arguments = [], (scanner, content, max(0, header.record_count), header.base_timestamp)
    for scan in (lambda: decoded(*arguments), lambda: checked(*arguments, (0, header.max_timestamp))):
        try:
            outcomes.append(scan())
        except DecodeError as error:
            outcomes.append(str(error))
    return outcomes


def record_batch_seeds():
    records = [NewRecord(b"value" * 30, b"key", (("name", b"1"), ("é", None)), 1_000), NewRecord(None, None, (), 999)]
    for codec in Compression:
        yield bytes(build_batch(records, compression=codec))
    yield bytes(build_batch(records, producer_id=7, producer_epoch=1, base_sequence=0, is_transactional=True))
    yield bytes(build_marker_batch(TransactionMarker(True, 2), producer_id=7, producer_epoch=1, timestamp_ms=5))


# --- the commit journal -----------------------------------------------------------------------------------------------


def commit_journal(data):
    content = bytearray(data)
    if len(content) >= journal.HEADER_BYTES:
        struct.pack_into(">I", content, 28, crc32c(content[:28]))
    position = journal.HEADER_BYTES
    while position + 16 <= len(content):
        size, crc = struct.unpack_from(">II", content, position)
        end = position + 16 + size
        if crc:  # zero lets the fuzzer keep a record corrupt
            struct.pack_into(">I", content, position + 4, crc32c(content[24:28] + content[position + 8 : end]))
        position = end + -end % journal.ALIGNMENT
    view = memoryview(content)
    try:
        header = journal.decode_file_header(content, number=1)
        rounds = list(journal.scan_rounds(lambda size, start: view[start : start + size], len(view), header))
    except DecodeError, DamageError:
        return False
    for found in rounds:
        for partition, part in found.parts():  # replay writes these slices into the partition's files
            sizes = [piece.stored_size for piece in partition.bytes] + [commit.size for commit in partition.commits]
            assert min(sizes, default=0) >= 0
            assert sum(sizes) == len(part)
    return bool(rounds)


def commit_journal_seeds():
    pieces = (journal.JournaledBytes(_segment(0), 0, 5, True), journal.JournaledBytes(_segment(0), 5, 9, False, 77))
    partition = journal.JournaledPartition("topic=a-part=0", "id", pieces, (journal.JournaledCommit(1, 3),))
    content = journal.encode_file_header(journal.FileHeader(1, 10, 1234))
    for count in (1, 2):
        described = journal.JournaledRound((partition,) * count)
        content += b"".join(journal.encode_round(9 + count, described, [b"bytes", b"{}\n"] * count, salt=1234))
        yield content + bytes(64)


# --- delta commits, checkpoints and packs -----------------------------------------------------------------------------

TIME = "2026-01-02T03:04:05.678Z"
DETAILS = SegmentDetails(max_timestamp=1, index_entries=0, time_index_entries=0)


def delta_log(data):
    """The input is a series of lines: commits, possibly after a checkpoint. It is also read as a pack."""
    state, lines, is_valid = TableState(table="fuzz"), [], True
    try:
        for line in data.splitlines(keepends=True):
            lines.append(_with_crcs(line, state.chain_crc))
            if b'"next_offset"' in line:
                state = TableState.from_checkpoint(decode_checkpoint(lines[-1], path_hint="fuzz"), table="fuzz")
            else:
                commit = decode_commit(lines[-1], path_hint="fuzz")
                assert decode_commit(encode_commit(commit.commit).document, path_hint="fuzz") == commit
                state.replay(commit)
    except DamageError:
        is_valid = False
    if is_valid and lines:  # a state that replay accepts must survive a checkpoint
        decode_checkpoint(_checkpoint(state), path_hint="fuzz")
    stored = data if data.startswith(b"\x1f") else b"".join(lines)
    pack = Pack(CompactedName(0, 3), lambda size, start: stored[start : start + size], path_hint="fuzz")
    for version in (0, 3):
        with suppress(DamageError):
            assert pack.read(version)[0].commit.version == version
            is_valid = True
    return is_valid


def _with_crcs(line, chain_crc):
    line = re.sub(rb'"prev_crc":"[0-9a-f]{8}"', b'"prev_crc":"%s"' % chain_crc.encode(), line)
    found = re.search(rb',"crc":"[0-9a-f]{8}"', line)
    if found is None:
        return line
    before, after = line[: found.start()], line[found.end() :]
    return b'%s,"crc":"%08x"%s' % (before, crc32c(before + after), after)


def _checkpoint(state):
    details = {segment.name: DETAILS for segment in state.segments}
    return encode_checkpoint(state.freeze().to_checkpoint(segment_details=details))


def _segment(base, generation=""):
    return f"{base:020d}{generation}.log"


def delta_log_seeds():
    def operation(kind, offset, sequence, generation="", **more):
        ends = {"offset_start": offset, "offset_end": offset + 1, "segment": _segment(offset, generation)}
        return Operation(type=kind, origin_id=1, origin_seq=sequence, position=0, size=70, **ends, **more)

    metadata = TableMetadata(topic="a", partition=0, topic_id=UUID(int=1), created=TIME, format_version=2, config={})
    history = [
        (0, 0, (), {"metadata": metadata}),
        (0, 4, (operation("add", 0, 1, txn_id="t", payload_crc=NO_CRC), operation("add", 2, 2)), {}),
        (0, 4, (operation("remove", 0, 0), operation("add", 0, 0, ".g1")), {"unknown": {"later": [1.5, None]}}),
        (2, 4, (operation("remove", 0, 0, ".g1"),), {}),
    ]
    state, lines, checkpoints = TableState(table="fuzz"), [], []
    for version, (start, end, operations, more) in enumerate(history):
        offsets = {"log_start_offset": start, "end_offset": end, "last_stable_offset": end}
        fixed = {"timestamp": TIME, "txn_id": "broker-1:1:1", "checkpoint_hint": False, "data_crc": NO_CRC}
        commit = DeltaCommit(
            version=version,
            operations=operations,
            leader_epoch=version,
            prev_crc=state.chain_crc,
            **offsets,
            **fixed,
            **more,
        )
        lines.append(encode_commit(commit).document)
        state.replay(decode_commit(lines[-1], path_hint="seed"))
        checkpoints.append(_checkpoint(state))
        yield b"".join(lines)
    for version, checkpoint in enumerate(checkpoints):
        yield b"".join([checkpoint, *lines[version + 1 : version + 2]])
    block_header = next(compress_lines([bytes(BLOCK_BYTES)]))[:10]
    yield b"".join(block_header + gzip.compress(b"".join(part))[10:] for part in (lines[:2], lines[2:]))


# --- cluster links and the replication log ----------------------------------------------------------------------------

SALT = b"saltsalt"


def cluster_link(data):
    """The input is a file of the replication log if it starts like one, and otherwise the body of a message."""
    try:
        payloads = _log_payloads(bytearray(data)) if data.startswith(b"XL") else _message_payloads(data)
        for payload in payloads:
            changes = replication.decode_changes(payload)
            assert replication.decode_changes(replication.encode_changes(changes)) == changes
            for change in changes:
                for path in (change.path, getattr(change, "target", "a")):
                    assert not re.search(r"^/|((^|/)\.\.|^cluster|^lock)(/|\Z)", path)
    except DecodeError, DamageError:
        return False
    return True


def _message_payloads(body):
    message = link.decode_message(body, crc32c(body))
    again = link.encode_message(message)[link.FRAME.size :]
    assert link.decode_message(again, crc32c(again)) == message
    if isinstance(message, link.Entries):
        return [entry.payload for entry in message.entries]
    return []


def _log_payloads(content):
    position, overhead = replication.HEADER_BYTES, replication.RECORD_OVERHEAD_BYTES
    if len(content) >= position:
        struct.pack_into(">I", content, position - 4, crc32c(content[: position - 4]))
    while (start := position + overhead) <= len(content):
        size, crc = struct.unpack_from(">II", content, start - 8)
        if crc:  # zero lets the fuzzer keep a record corrupt
            struct.pack_into(">I", content, start - 4, crc32c(content[position : start - 4] + content[start:][:size]))
        position = start + size
    header = replication.decode_log_header(bytes(content))
    found = replication.scan_entries(
        bytes(content), salt=header.salt, sequence=header.first_sequence, position=replication.HEADER_BYTES
    )
    payloads = [each.entry.payload for each in found]
    if not payloads:
        raise DecodeError("the file has no entry")
    return payloads


def cluster_link_seeds():
    changes = [replication.Create("a/b"), replication.Write("a/b", 3, b"x"), replication.Truncate("a/b", 1)]
    changes += [replication.Put("c", b"y"), replication.Remove("c")]
    changes += [replication.MakeDirectory("d"), replication.RemoveDirectory("d")]
    payloads = [replication.encode_changes(each) for each in (changes, [replication.Rename("a", "e")])]
    entries = [replication.Entry(5 + index, 2, payload) for index, payload in enumerate(payloads)]
    messages = [link.Hello("history", 2, "directory", Tail(4, 1, True)), link.Heartbeat(9), link.Entries(entries, 4)]
    messages += [link.Synced(5), link.Drop(), link.CopyEnd(5, 2)]
    messages += [link.Forward("history", "127.0.0.1", "User:a", "SSL"), link.KafkaFrame(b"frame")]
    yield from map(msgspec.msgpack.encode, messages)
    records = [b"".join(replication.encode_entry(each, salt=SALT, write_start=each.sequence)) for each in entries]
    yield replication.encode_log_header(replication.LogHeader(SALT, 5, 1, 0)) + b"".join(records)


# --- SASL -------------------------------------------------------------------------------------------------------------

MECHANISM, USER, PASSWORD = ScramMechanism.SHA_256, "a=b,c", "secret"
CREDENTIAL = derive_credential(MECHANISM, PASSWORD, SALT)


def _scram_exchange():
    client = sasl.ScramClient(MECHANISM, USER, PASSWORD, nonce="client")
    server = sasl.ScramServer(client.first(), lambda _: CREDENTIAL, nonce="server")
    final = client.final(server.challenge)
    return client, (client.first(), server.challenge, final, server.finish(final))


SCRAM_CLIENT, (CLIENT_FIRST, SERVER_FIRST, CLIENT_FINAL, SERVER_FINAL) = _scram_exchange()


def sasl_message(data):
    """The input replaces each message of an exchange in turn. Only the right proofs may be accepted."""

    def server(first):
        return sasl.ScramServer(first, lambda _: CREDENTIAL, nonce="server")

    is_valid = False
    with suppress(sasl.SaslError):
        assert data.endswith(sasl.plain_message(*sasl.parse_plain_message(data)))
        is_valid = True
    with suppress(sasl.SaslError):
        started, is_valid = server(data), True
        started.finish(CLIENT_FINAL)
        assert started.user == USER
    with suppress(sasl.SaslError):
        server(CLIENT_FIRST).finish(data)
        assert data.startswith(CLIENT_FINAL[:-2])  # the last digit of base64 has unused bits
        is_valid = True
    with suppress(sasl.SaslError):
        SCRAM_CLIENT.verify(data)
        assert data.startswith(SERVER_FINAL[:-2])
        is_valid = True
    if not re.search(rb",i=0*[1-9][0-9]{4,6}(,|$)", data):  # a valid, high count only takes time
        with suppress(sasl.SaslError):
            sasl.ScramClient(MECHANISM, USER, PASSWORD, nonce="client").final(data)
            is_valid = True
    return is_valid


def sasl_seeds():
    yield from (CLIENT_FIRST, SERVER_FIRST, CLIENT_FINAL, SERVER_FINAL, sasl.plain_message(USER, PASSWORD))
    yield from (b"y,a=user,n=user,r=nonce,extension=1", b"user\0user\0password")


TARGETS = {
    "request": Target(request, request_seeds),
    "record-batch": Target(record_batch, record_batch_seeds),
    "commit-journal": Target(commit_journal, commit_journal_seeds),
    "delta-log": Target(delta_log, delta_log_seeds),
    "cluster-link": Target(cluster_link, cluster_link_seeds),
    "sasl": Target(sasl_message, sasl_seeds),
}
