"""A member's files, the cluster state and the link's messages, as `write_cluster_2_fixtures.py` describes them."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from exactlog.cluster.admin import detach_directory
from exactlog.cluster.disk.inspection import Inspection
from exactlog.cluster.disk.member_file import read_member_file
from exactlog.cluster.disk.replica import Replica
from exactlog.core.cluster import link_format as link
from exactlog.core.cluster.cluster_state_format import FORMAT_VERSION, decode_state, encode_state
from exactlog.log import open_partition
from exactlog.storage.fs.filesystem import OsFilesystem
from tests.cluster.support import numbered
from tests.compatibility.cluster_values import MEMBER, MESSAGES, MESSAGES_3, STATE
from tests.support.archives import ARCHIVES, unpack

HERE = Path(__file__).parent
DIGEST = 4826429442058633


@pytest.fixture
def member(tmp_path):
    unpack(ARCHIVES / "cluster_member_2.tar.gz", tmp_path)
    return tmp_path / "member"


def open_replica(directory):
    identity = read_member_file(OsFilesystem(), str(directory))
    assert identity.format == 2
    replica = Replica(OsFilesystem(), str(directory), identity, min_in_sync=2)
    replica.apply_through(replica.log.last)
    return replica


def frames_in(name):
    """Return a file's frames, without the two messages that only a leader of link version 1 sent."""
    content, found = (HERE / name).read_bytes(), []
    while content:
        end = link.FRAME.size + link.FRAME.unpack_from(content)[0]
        found.append(content[:end])
        content = content[end:]
    return [frame for frame in found if b"copy-begin" not in frame and b"copy-part" not in frame]


def messages_in(name):
    return [link.decode_message(each[link.FRAME.size :], link.FRAME.unpack_from(each)[1]) for each in frames_in(name)]


def test_member_matches_its_manifest_and_has_the_digest_that_its_peers_expect(member):
    replica = open_replica(member)
    assert Inspection(replica.files).first_problem("") is None
    assert replica.files.manifest.digest == DIGEST


def test_stored_manifest_reveals_a_changed_byte(member):
    (segment,) = member.glob("topic=orders-part=0/*.log")
    segment.write_bytes(segment.read_bytes().replace(b"7 ", b"8 ", 1))
    assert segment.name in Inspection(open_replica(member).files).first_problem("")


def test_member_keeps_its_records_as_a_single_node(member):
    detach_directory(member, None)
    with open_partition(member / "topic=orders-part=0", read_only=True) as table:
        assert [record.value for record in table.read()] == numbered(0, 30, 10_000)


def test_state_and_messages_keep_their_bytes():
    stored = (HERE / "cluster_state_2.json").read_bytes()
    assert (decode_state(stored), encode_state(STATE)) == (STATE, stored)
    assert messages_in("cluster_link_2.bin") == MESSAGES
    assert list(map(link.encode_message, MESSAGES)) == frames_in("cluster_link_2.bin")


def test_messages_of_link_version_3_keep_their_bytes():
    assert messages_in("cluster_link_3.bin") == MESSAGES_3
    assert b"".join(map(link.encode_message, MESSAGES_3)) == (HERE / "cluster_link_3.bin").read_bytes()


@pytest.mark.parametrize("version", range(3, FORMAT_VERSION + 1))
def test_state_of_a_later_format_keeps_its_bytes(version):
    stored = (HERE / f"cluster_state_{version}.json").read_bytes()
    state = replace(STATE, format=version)
    assert (decode_state(stored), encode_state(state)) == (state, stored)


def test_release_0_1_keeps_all_of_the_state_but_the_added_fields():
    members = (replace(MEMBER, settings={}), *STATE.members[1:])
    rewritten = decode_state((HERE / "cluster_state_2_read_by_0_1.json").read_bytes())
    assert rewritten == replace(STATE, committed=None, members=members)
