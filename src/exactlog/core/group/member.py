"""An immutable group member, with its metadata and assignment."""

from collections.abc import Collection

from msgspec import Struct

from exactlog.core.group.group_metadata_format import GroupMetadataMember
from exactlog.core.group.requests import Client, JoinRequest, MemberDescription
from exactlog.core.model.errors import InvariantError

Protocols = tuple[tuple[str, bytes], ...]
"""The (name, metadata) pairs of the protocols that a member supports, in order of preference."""


class Member(Struct, frozen=True, kw_only=True):
    """A group member. A static member has a group instance id and may return with a new member id (KIP-345)."""

    member_id: str
    group_instance_id: str | None
    client: Client
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocols: Protocols
    assignment: bytes = b""

    @property
    def protocol_names(self) -> frozenset[str]:
        """The names of the supported protocols."""
        return frozenset(name for name, _ in self.protocols)

    @property
    def size_bytes(self) -> int:
        """The member's contribution to the group's metadata size. The assignment is not counted."""
        return member_size_bytes(self.client, self.group_instance_id, self.protocols)

    def metadata_for(self, protocol_name: str | None) -> bytes | None:
        """Return the member's metadata for a protocol, or None if it does not support that protocol."""
        return next((metadata for name, metadata in self.protocols if name == protocol_name), None)

    def vote(self, candidates: Collection[str]) -> str:
        """Return the candidate protocol that the member prefers.

        Raises:
            InvariantError: it supports none of them.
        """
        for name, _ in self.protocols:
            if name in candidates:
                return name
        raise InvariantError(f"{self.member_id} supports none of {sorted(candidates)}")

    def persisted(self, protocol_name: str | None) -> GroupMetadataMember:
        """Convert the member to its stored form for the selected protocol."""
        return GroupMetadataMember(
            member_id=self.member_id,
            group_instance_id=self.group_instance_id,
            client_id=self.client.client_id,
            client_host=self.client.host,
            rebalance_timeout=self.rebalance_timeout_ms,
            session_timeout=self.session_timeout_ms,
            subscription=self.metadata_for(protocol_name) or b"",
            assignment=self.assignment,
        )

    def described(self, protocol_name: str | None) -> MemberDescription:
        """Describe the member. If no protocol is selected, its metadata and assignment are empty."""
        return MemberDescription(
            member_id=self.member_id,
            group_instance_id=self.group_instance_id,
            client_id=self.client.client_id,
            client_host=self.client.host,
            metadata=self.metadata_for(protocol_name) or b"",
            assignment=b"" if protocol_name is None else self.assignment,
        )


def member_size_bytes(client: Client, group_instance_id: str | None, protocols: Protocols) -> int:
    """Estimate the size of a member's names and metadata, counting each character as one byte."""
    names = len(client.client_id) + len(client.host) + len(group_instance_id or "")
    return names + sum(len(name) + len(metadata) for name, metadata in protocols)


def joined_member(member_id: str, request: JoinRequest) -> Member:
    """Create a member from its JoinGroup request."""
    return Member(
        member_id=member_id,
        group_instance_id=request.group_instance_id,
        client=request.client,
        session_timeout_ms=request.session_timeout_ms,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        protocols=request.protocols,
    )


def restored_member(persisted: GroupMetadataMember, protocol_name: str, *, known: Member | None) -> Member:
    """Restore a member from its stored form.

    The log stores metadata only for the selected protocol. If `known` is the same member with the same metadata, its
    other protocols are preserved.
    """
    protocols: Protocols = ((protocol_name, persisted.subscription),)
    if known is not None and known.metadata_for(protocol_name) == persisted.subscription:
        protocols = known.protocols
    has_rebalance_timeout = persisted.rebalance_timeout >= 0
    return Member(
        member_id=persisted.member_id,
        group_instance_id=persisted.group_instance_id,
        client=Client(persisted.client_id, persisted.client_host),
        session_timeout_ms=persisted.session_timeout,
        rebalance_timeout_ms=persisted.rebalance_timeout if has_rebalance_timeout else persisted.session_timeout,
        protocols=protocols,
        assignment=persisted.assignment,
    )
