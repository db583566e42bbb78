"""The `doctor` checks of a broker's address, protocol support, cluster metadata and disk."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from exactlog.cli.diagnostics.findings import Finding, fail, ok, warn
from exactlog.client.ports import AuthenticationError, Client, ClientSettings, ClusterDescription, LogDirectory
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.broker_versions import BrokerVersions
from exactlog.client.wire.connection import WireConnection
from exactlog.cluster.status import Report, report_of_leader
from exactlog.core.deltalog.wrong_times import CLOCK_TOLERANCE_MS
from exactlog.core.model.errors import DecodeError, ExactlogError, KafkaError, UnavailableError, UnsupportedError
from exactlog.core.model.ids import BrokerId
from exactlog.core.protocol.api_keys import APIS
from exactlog.core.protocol.messages.describe_log_dirs import BackupHealth
from exactlog.core.security.client_properties import ClientProperties
from exactlog.storage.fs.disk_reserve import FULL_DISK_HINT

_DISK_FREE_MIN: Final = 0.05
_LOOPBACK: Final = frozenset({"127.0.0.1", "::1", "localhost", "0.0.0.0"})  # noqa: S104  compared, not bound


async def check_address(address: Address, settings: ClientSettings) -> AsyncIterator[Finding]:
    """Check whether a broker responds at the address or, if none does, whether one could listen there."""
    try:
        connection = await WireConnection.open(address, settings, suspects_sasl=True)
    except AuthenticationError as error:
        why = "commands and clients with these properties cannot connect"
        hint = f"{error.hint} Client properties come from -X or --command-config."
        yield fail("security", str(error), why=why, hint=hint.strip())
        if await _lacks_signing_keys(address, settings):
            yield _no_signing_keys(address)
        return
    except (UnavailableError, DecodeError) as error:
        # A broker without keys closes the connection of a client with a token.
        if ClientProperties(settings.properties).has_sasl and await _lacks_signing_keys(address, settings):
            yield _no_signing_keys(address)
        else:
            yield _no_broker_finding(address, error)
        return
    try:
        yield ok("port", f"a broker responds at {address}")
        yield _protocol(connection.versions)
        if connection.versions.lacks_signing_keys:
            yield _no_signing_keys(address)
    finally:
        await connection.close()


async def _lacks_signing_keys(address: Address, settings: ClientSettings) -> bool:
    """Ask a broker without logging in."""
    anonymous = replace(settings, properties=ClientProperties(settings.properties).without_login())
    try:
        connection = await WireConnection.open(address, anonymous)
    except AuthenticationError, UnavailableError, DecodeError:  # the caller reports why it cannot connect
        return False
    await connection.close()
    return connection.versions.lacks_signing_keys


def _no_signing_keys(address: Address) -> Finding:
    return fail(
        "signing keys",
        f"the broker at {address} has no signing keys",
        why="no client can log in with a token",
        hint="The broker's log says why it cannot read sasl.oauthbearer.jwks.endpoint.url.",
    )


async def check_cluster(client: Client, bootstrap: Iterable[Address]) -> AsyncIterator[Finding]:
    """Check the cluster's metadata, its members and their addresses, its backup and its free disk space."""
    described = await client.describe_cluster()
    yield ok("cluster", _cluster_text(described))
    report = await _member_report(client)
    leader_id = None
    down: set[int] = set()
    if report is not None:
        for finding in _members(report):
            yield finding
        down = {member.node_id for member in report.members if member.condition == "unreachable"}
        if report.leader is not None:
            leader_id = BrokerId(report.leader)
    reached = set(bootstrap)
    for broker in described.brokers:
        if broker.id in down:
            continue
        address = Address(broker.host, broker.port)
        if address not in reached and not await _is_reachable(address):
            yield fail(
                "advertised",
                f"broker {broker.id} advertises {address}, which is unreachable",
                why="after bootstrapping, clients connect to the advertised address",
                hint="Start the broker with --advertised HOST:PORT, using an address that this machine can reach.",
            )
    async for finding in _check_storage(client, leader_id):
        yield finding


async def _check_storage(client: Client, leader_id: BrokerId | None) -> AsyncIterator[Finding]:
    try:
        directories = await client.describe_log_dirs(broker_id=leader_id)  # Followers only forward this request.
        if backups := [each.backup for each in directories if each.backup is not None]:
            yield _backup(backups[0])
        for directory in directories:
            for finding in _clock(directory):
                yield finding
            if directory.bytes_total and directory.bytes_usable is not None:
                yield _disk(directory.path, directory.bytes_usable, directory.bytes_total, is_full=directory.is_full)
    except UnavailableError as error:
        why = "the disk and the backup were not checked"
        yield warn("broker's disk", str(error), why=why, hint="Start the brokers that are down, and check again.")
    except ExactlogError as error:  # the broker may not support the request, or may not authorize it
        yield ok("broker's disk", f"the broker does not report it: {error}")


async def _member_report(client: Client) -> Report | None:
    """Return the state of an exactlog cluster, or None if the broker does not report one to this user."""
    try:
        cluster_id, content = await client.describe_members()
    except KafkaError, UnsupportedError:
        return None
    return report_of_leader(cluster_id, content) if content else None


def _members(report: Report) -> Iterator[Finding]:
    why = "the cluster may not tolerate another failure"
    hint = (
        "Start a member that is unreachable, free the disk of a full one, and replace a diverged one. Others recover "
        "by themselves, which `exactlog cluster status` shows. See docs/cluster-recovery.md."
    )
    for member in report.members:
        if member.condition not in (None, "ok"):
            yield warn("member", f"node {member.node_id} is {member.condition}", why=why, hint=hint)
        elif not member.in_sync:
            yield warn("member", f"node {member.node_id} is out of sync", why=why, hint=hint)
    for warning in report.warnings:
        why = "a failover needs etcd, and applies the new leader's settings"
        hint = "Make sure that every member can reach etcd, and give all members the same settings."
        yield warn("failover", warning, why=why, hint=hint)


def _no_broker_finding(address: Address, error: ExactlogError) -> Finding:
    start = f"exactlog serve --port {address.port}"
    if _accepts_connections(address):
        return fail(
            "port",
            f"the program that listens at {address} is not a Kafka broker: {error}",
            why="a broker cannot start on a port that is in use",
            hint="Stop that program, or use another port: --port for the broker and -b for clients.",
        )
    if address.host in _LOOPBACK:
        return ok("port", f"{address} is free; start a broker with `{start}`")
    return fail(
        "port",
        f"no broker responds: {error}",
        why="commands and clients that use this address will fail",
        hint="Start the broker there, or pass another address with -b.",
    )


def _accepts_connections(address: Address) -> bool:
    try:
        with socket.create_connection(address, timeout=1):
            return True
    except OSError:
        return False


async def _is_reachable(address: Address) -> bool:
    return await asyncio.to_thread(_accepts_connections, address)


def _protocol(versions: BrokerVersions) -> Finding:
    """Summarize the broker's APIs and features, and list the APIs that this client knows but the broker lacks."""
    missing = [api.name for key, api in APIS.items() if not versions.serves(api.key)]
    features = "".join(f", {name} {levels.highest}" for name, levels in versions.features.items())
    message = (
        f"the broker serves {len(versions.served)} APIs, including {len(APIS) - len(missing)} of the "
        f"{len(APIS)} that this client knows"
    )
    if missing:
        message += f" (not {', '.join(missing)})"
    return ok("protocol", message + (f"; features{features[1:]}" if features else ""))


def _cluster_text(described: ClusterDescription) -> str:
    brokers = ", ".join(f"{broker.id} at {Address(broker.host, broker.port)}" for broker in described.brokers)
    return f"cluster {described.cluster_id or 'without an id'}; brokers: {brokers}"


def _backup(health: BackupHealth) -> Finding:
    age = "no cut is known" if health.age_ms < 0 else f"the last good cut was {health.age_ms // 1_000:,} s ago"
    why = "a restore brings back only what the backup holds"
    hint = "Read the broker's log, fix the cause, and run `exactlog backup now`."
    if health.error:
        return fail("backup", f"{age}; {health.error}", why=why, hint=hint)
    if health.warning:
        return warn("backup", f"{age}; {health.warning}", why=why, hint=hint)
    return ok("backup", age)


def _clock(directory: LogDirectory) -> Iterator[Finding]:
    hint = "If the broker's clock is wrong, correct it before any restart. See 'Wrong clock' in docs/operations.md."
    if directory.clock_jump_ms:
        message = f"the system clock has jumped by {directory.clock_jump_ms / 1000:+,.0f} s"
        why = "retention deletes by the new time after an hour, or after a restart"
        yield warn("broker's clock", message, why=why, hint=hint)
    if directory.stored_ahead_ms > CLOCK_TOLERANCE_MS:
        message = f"the log's latest time is {directory.stored_ahead_ms // 1000:,} s in the future"
        yield warn("broker's clock", message, why="new writes get that time, so they cannot be read by time", hint=hint)


def _disk(path: str, usable: int, total: int, *, is_full: bool) -> Finding:
    message = f"{usable / 1e9:.1f} of {total / 1e9:.1f} GB are free in {path}"
    if is_full:
        why = "only the reserve of bytes or inodes is left, so producers are rejected"
        return fail("broker's disk", message, why=why, hint=FULL_DISK_HINT)
    if usable >= _DISK_FREE_MIN * total:
        return ok("broker's disk", message)
    why = "a broker rejects writes when its disk is full"
    return warn("broker's disk", message, why=why, hint=FULL_DISK_HINT)
