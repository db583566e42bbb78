"""Services shared by the broker's components."""

import base64
from types import SimpleNamespace
from uuid import UUID

import pytest

from exactlog.broker import services
from exactlog.broker.services import BrokerServices
from exactlog.core.model.authorization import AllowAll


def test_base64_topic_id_never_starts_with_a_dash():
    ids = iter([UUID(bytes=bytes([0b11111000 | low]) + bytes(15)) for low in range(4)] + [UUID(int=7)])

    topic_id = services.random_topic_id(SimpleNamespace(randbytes=lambda _: next(ids).bytes))

    assert topic_id == UUID(int=7, version=4)
    assert base64.urlsafe_b64encode(bytes([0b11111000]))[:1] == b"-"


class Deny(AllowAll):
    """An authorizer that denies everything, although it subclasses `AllowAll`."""

    def is_allowed(self, requester, operation, resource_type, name):
        return False


@pytest.mark.parametrize(
    ("rules", "expected"), [({}, True), ({"authorizer": AllowAll()}, True), ({"authorizer": Deny()}, False)]
)
def test_authorization_is_skipped_only_for_allow_all_itself(rules, expected):
    parts = dict.fromkeys(set(BrokerServices.__struct_fields__) - {"allows_everything", "authorizer", "new_topic_id"})

    assert BrokerServices(**parts, **rules).allows_everything is expected
