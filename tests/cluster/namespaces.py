"""A private network for three members, in which packets can be dropped in either direction between any two hosts.

`run_isolated` starts a program in new network, mount and process namespaces. The kernel removes them, with all their
interfaces and processes, when the program ends or is killed. The host's network is never changed and is out of reach.
"""

import json
import os
import shutil
import subprocess
import sys

from demo.served_cluster import NODE_IDS
from tests.peers import PROJECT

CLIENTS, ETCD = "clients", "etcd"
HOSTS = {**{node_id: f"10.77.0.{node_id}" for node_id in NODE_IDS}, CLIENTS: "10.77.0.100", ETCD: "10.77.0.200"}

_AS_ROOT = ("--user", "--map-root-user") if os.geteuid() else ()  # other users are root inside a user namespace
_UNSHARE = ("unshare", *_AS_ROOT, "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
_PROBE = "mount -t tmpfs none /run && ip netns add probe && ip link add type bridge && ip link add type veth"
_UNUSED_MAC = "02:00:00:00:00:ff"


def why_unavailable():
    """Return why this user or this kernel cannot create the network, or None if it can."""
    if not (shutil.which("unshare") and shutil.which("ip")):
        return "network namespaces need Linux with unshare (util-linux) and ip (iproute2)"
    probe = subprocess.run([*_UNSHARE, "sh", "-c", _PROBE], capture_output=True, text=True, check=False)
    if probe.returncode:
        return f"cannot create network namespaces, which need root or user namespaces: {probe.stderr.strip()}"
    return None


def run_isolated(module, *arguments, timeout_s):
    """Run a Python module in new namespaces, and return the completed process."""
    command = [*_UNSHARE, sys.executable, "-m", module, *arguments]
    return subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, timeout=timeout_s, check=False)


def _ip(arguments):
    return subprocess.run(["ip", *arguments.split()], stdout=subprocess.PIPE, check=True).stdout


class Network:
    """A bridge with a namespace for each member. The clients and etcd stay in the namespace of the bridge."""

    def __init__(self):
        if os.getpid() != 1 or any(link["addr_info"] for link in json.loads(_ip("-json address"))):
            raise RuntimeError("this is not a new namespace; start the program with run_isolated")
        subprocess.run(["mount", "-t", "tmpfs", "none", "/run"], check=True)  # `ip netns` keeps its names there
        _ip("link set lo up")
        _ip("link add hub up type bridge")
        for host in (CLIENTS, ETCD):  # the first address is the source of outgoing connections
            _ip(f"address add {HOSTS[host]}/24 dev hub")
        for node_id in NODE_IDS:
            _ip(f"netns add node{node_id}")
            _ip(f"link add port{node_id} up master hub type veth peer name eth0 netns node{node_id}")
            _ip(f"-n node{node_id} address add {HOSTS[node_id]}/24 dev eth0")
            _ip(f"-n node{node_id} link set eth0 up")
            _ip(f"-n node{node_id} link set lo up")
        self._dropped = []

    @staticmethod
    def command_prefix(node_id):
        """Return the command that runs a program in a member's namespace."""
        return ("ip", "netns", "exec", f"node{node_id}")

    def drop(self, sender, receiver):
        """Lose all packets in one direction silently, by sending them to a hardware address that no host has."""
        namespace, device = (f"-n node{sender}", "eth0") if sender in NODE_IDS else ("", "hub")
        _ip(f"{namespace} neighbour replace {HOSTS[receiver]} dev {device} lladdr {_UNUSED_MAC} nud permanent")
        self._dropped.append(f"{namespace} neighbour delete {HOSTS[receiver]} dev {device}")

    def cut(self, node_id, *others):
        """Lose all packets between a member and other hosts."""
        for other in others:
            self.drop(node_id, other)
            if other != ETCD:  # etcd shares a neighbour table with the clients, which must still reach the member
                self.drop(other, node_id)

    def heal(self):
        while self._dropped:
            _ip(self._dropped.pop())
