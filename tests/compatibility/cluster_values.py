"""The values in `cluster_state_2.json` and `cluster_link_2.bin`: every field and every message of those formats."""

from exactlog.core.cluster import link_format as link
from exactlog.core.cluster import replication_log_format as log
from exactlog.core.cluster.cluster_state_format import ClusterState, MemberEntry, Position
from exactlog.core.cluster.manifest_format import DIRECTORY, Row
from exactlog.core.cluster.member import Tail

MEMBER = MemberEntry(
    node_id=1,
    directory_id="a",
    bootstrap_servers="one:9092",
    listeners={"PLAINTEXT": "one:9092"},
    link_address="one:9093",
    rack="r",
    http_url="http://one:8080",
    format_max=2,
    settings={"cluster.lag.ms": "5000"},
)
STATE = ClusterState(
    format=2,
    cluster_id="c",
    history="h",
    epoch=3,
    leader="a",
    successor="b",
    in_sync=("a", "b"),
    members=(MEMBER, MemberEntry(node_id=2, directory_id="b")),
    committed=Position(7, 3),
)
CHANGES = [
    log.MakeDirectory("d"),
    log.Create("d/f"),
    log.Write("d/f", 0, b"appended"),
    log.Write("d/f", 1, b"rewritten", b"crc1"),
    log.Truncate("d/f", 2, b"crc2"),
    log.Put("d/g", b"whole"),
    log.Remove("d/g"),
    log.RemoveDirectory("d"),
]
ENTRIES = [log.Entry(7, 3, log.encode_changes(CHANGES)), log.Entry(8, 3, log.encode_changes([log.Rename("d", "e")]))]
MESSAGES = [
    link.Hello("h", 3, "b", Tail(6, 2, True), 2),
    link.Heartbeat(1000, link.Health("repairing", 1, 2, 3, True), 1.5),
    link.Entries(ENTRIES, 7, (6, 2**62)),
    link.Synced(8, True, True),
    link.Drop(),
    link.CopyEnd(7, 3, 8),
    link.Forward("h", "127.0.0.1", "User:alice", "PLAINTEXT", "account"),
    link.KafkaFrame(b"request"),
    link.Pull(),
    link.Offer(ENTRIES[1:], 3),
    link.ManifestPart([Row("d", DIRECTORY), Row("d/f", 2, b"crc2")]),
    link.BlockRequest("h", [("d/f", 0, 2)]),
    link.BlockResponse([b"ar"]),
    link.StatusRequest("h"),
    link.StatusResponse(b"{}"),
]
MESSAGES_3 = [link.Hello("h", 3, "b", None, 3), link.Heartbeat(1000, link.Health("ok"), 1.5, False, 1_800_000_000_000)]
"""The values in `cluster_link_3.bin`: the messages that version 3 has changed."""
