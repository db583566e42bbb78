"""`exactlog cluster`: create a cluster, add and remove members, and show its state."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from pathlib import Path
from typing import Final, TypeAlias

import click

from exactlog.cli.commands.cluster_info import info
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import write_line, write_object, write_rows
from exactlog.cli.settings import Group, Settings
from exactlog.cluster.admin import (
    detach_directory,
    force_leader,
    hand_over,
    init_cluster,
    join_cluster,
    read_state,
    remove_member,
    upgrade_cluster,
)
from exactlog.cluster.protocol.state_store import EtcdStateStore
from exactlog.cluster.protocol.tls import ClusterTls, load_cluster_tls
from exactlog.core.cluster.cluster_state_format import ClusterState

_ETCD_TIMEOUT_S: Final = 5.0
_HANDOVER_TIMEOUT_S: Final = 30.0
_NODE_ID: Final = click.IntRange(0, 2**31 - 1)
_MEMBER_COLUMNS: Final = ("node_id", "role", "in_sync", "bootstrap_servers", "link_address")

_data_dir = click.option(
    "--data-dir", type=click.Path(path_type=Path, file_okay=False), required=True, help="The member's data directory."
)
_name = click.option("--name", default="default", help="Name of the cluster in etcd. Default: default.")


_Command: TypeAlias = Callable[..., None]


@dataclass(frozen=True)
class _Etcd:
    """How to reach etcd."""

    urls: str
    tls: ClusterTls | None

    def store(self, name: str) -> EtcdStateStore:
        return EtcdStateStore(self.urls, name, timeout_s=_ETCD_TIMEOUT_S, tls=self.tls)


def _etcd(*, required: bool = True, explanation: str = "Client URLs of etcd.") -> Callable[[_Command], _Command]:
    """Add the options for reaching etcd. The command receives them as one `_Etcd`, or None without --etcd."""

    def decorate(command: _Command) -> _Command:
        @click.option("--etcd", metavar="URL[,URL]", required=required, help=explanation)
        @click.option("--tls-ca", metavar="FILE", help="Authority that signed the certificate of an https:// etcd.")
        @click.option("--tls-cert", metavar="FILE", help="Client certificate for etcd.")
        @click.option("--tls-key", metavar="FILE", help="Private key of that certificate.")
        @wraps(command)
        def run(
            etcd: str | None, tls_ca: str | None, tls_cert: str | None, tls_key: str | None, **rest: object
        ) -> None:
            tls = load_cluster_tls(tls_ca, tls_cert, tls_key, names="--tls-ca, --tls-cert and --tls-key")
            command(etcd=None if etcd is None else _Etcd(etcd, tls), **rest)

        return run

    return decorate


@click.group(cls=Group)
def cluster() -> None:
    """Create a cluster, add members and show its state."""


cluster.add_command(info)


@cluster.command()
@_data_dir
@_etcd()
@_name
@click.option("--node-id", type=_NODE_ID, help="Id of this member. Default: the directory's node id, or 1.")
@click.pass_obj
def init(settings: Settings, /, *, data_dir: Path, etcd: _Etcd, name: str, node_id: int | None) -> None:
    """Create a cluster from an empty directory, or from that of a stopped single node, whose data it keeps."""
    _show(init_cluster(data_dir, etcd.store(name), node_id=node_id), settings)
    _say_how_to_serve(settings, data_dir, etcd, name)


@cluster.command()
@_data_dir
@_etcd()
@_name
@click.option("--node-id", type=_NODE_ID, required=True, help="Id of the new member.")
@click.option("--replace", is_flag=True, help="Take over the node id of a member whose directory is lost.")
@click.option("--discard", is_flag=True, help="Delete any data in the directory.")
@click.pass_obj
def join(
    settings: Settings, /, *, data_dir: Path, etcd: _Etcd, name: str, node_id: int, replace: bool, discard: bool
) -> None:
    """Register a directory as a member. It copies the data from the leader when it is first served."""
    _show(join_cluster(data_dir, etcd.store(name), node_id=node_id, replaces=replace, discards=discard), settings)
    _say_how_to_serve(settings, data_dir, etcd, name)


@cluster.command()
@_etcd()
@_name
@click.pass_obj
def status(settings: Settings, /, *, etcd: _Etcd, name: str) -> None:
    """Show the epoch, the leader and the in-sync set, as etcd records them."""
    _show(read_state(etcd.store(name)).cluster, settings)


@cluster.command()
@click.argument("node_id", type=_NODE_ID)
@_etcd()
@_name
@click.pass_obj
def remove(settings: Settings, /, *, node_id: int, etcd: _Etcd, name: str) -> None:
    """Unregister a member that is stopped and no longer in sync."""
    _show(remove_member(etcd.store(name), node_id), settings)


@cluster.command()
@click.argument("node_id", type=_NODE_ID)
@_etcd()
@_name
@click.pass_obj
def handover(settings: Settings, /, *, node_id: int, etcd: _Etcd, name: str) -> None:
    """Make an in-sync member the leader. The old leader finishes its requests first."""
    _show(hand_over(etcd.store(name), node_id, timeout_s=_HANDOVER_TIMEOUT_S), settings)


@cluster.command()
@_etcd()
@_name
@click.pass_obj
def upgrade(settings: Settings, /, *, etcd: _Etcd, name: str) -> None:
    """Finish a rolling upgrade. Older releases can no longer be members afterwards."""
    _show(upgrade_cluster(etcd.store(name)), settings)


@cluster.command()
@_data_dir
@_etcd(required=False, explanation="Client URLs of etcd, to check that the directory is in sync.")
@click.option("--accept-data-loss", is_flag=True, help="Skip that check. The directory may lack acknowledged records.")
@click.pass_obj
def detach(settings: Settings, /, *, data_dir: Path, etcd: _Etcd | None, accept_data_loss: bool) -> None:
    """Turn a stopped member's directory into a single node's. This cannot be undone."""
    if etcd is None and not accept_data_loss:
        raise InvalidUsageError(
            "detach needs --etcd to check that the directory has all acknowledged records",
            hint="If etcd's data is lost, add --accept-data-loss instead.",
        )
    node_id = detach_directory(data_dir, None if accept_data_loss or etcd is None else etcd.store)
    write_object({"data_dir": str(data_dir), "node_id": node_id}, output=settings.output_of_list())
    settings.say(f"start it with: exactlog serve --data-dir {data_dir} --node-id {node_id}")


@cluster.command("force-leader")
@_data_dir
@_etcd()
@click.option("--accept-data-loss", is_flag=True, help="Confirm that the directory may lack acknowledged records.")
@click.pass_obj
def force(settings: Settings, /, *, data_dir: Path, etcd: _Etcd, accept_data_loss: bool) -> None:
    """Continue from one stopped member, after etcd's data or the whole in-sync set is lost."""
    if not accept_data_loss:
        raise InvalidUsageError(
            "force-leader discards every record that this directory lacks",
            hint="Add --accept-data-loss if no in-sync member can be started.",
        )
    _show(force_leader(data_dir, etcd.store), settings)
    settings.say("start this member, then run `exactlog cluster join --discard` on the directories of the others")


def _say_how_to_serve(settings: Settings, data_dir: Path, etcd: _Etcd, name: str) -> None:
    named = "" if name == "default" else f" --set cluster.name={name}"
    files = {} if etcd.tls is None else {"ca": etcd.tls.ca, "cert": etcd.tls.cert, "key": etcd.tls.key}
    tls = "".join(f" --set cluster.tls.{key}={path}" for key, path in files.items())
    settings.say(f"start it with: exactlog serve --data-dir {data_dir} --set cluster.etcd={etcd.urls}{named}{tls}")


def _show(state: ClusterState, settings: Settings) -> None:
    leader = state.member(state.leader)
    members = [
        {
            "node_id": member.node_id,
            "role": "leader" if member is leader else "follower",
            "in_sync": member.directory_id in state.in_sync,
            "bootstrap_servers": member.bootstrap_servers or None,
            "link_address": member.link_address or None,
        }
        for member in state.members
    ]
    summary = {
        "cluster_id": state.cluster_id,
        "format": state.format,
        "epoch": state.epoch,
        "leader": None if leader is None else leader.node_id,
        "in_sync": [member.node_id for member in state.members if member.directory_id in state.in_sync],
    }
    output = settings.output_of_list()
    if output == "table":
        write_object(summary, output=output)
        write_line("")
        write_rows(members, columns=_MEMBER_COLUMNS, output=output)
    else:
        write_object({**summary, "members": members}, output=output)
