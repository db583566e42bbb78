"""Gives the user alice some rights, and withdraws some of them for chosen requests."""

import asyncio
from contextlib import contextmanager

from exactlog.core.security.acl_authorizer import AclAuthorizer
from exactlog.node.node import Node
from exactlog.testing import Broker, Security
from tests.security.least_privilege import acls_of
from tests.security.support import QUICK, USERS
from tests.support.broker_fixtures import KAFKA_EXPIRY

ALWAYS = range(2**62)


class Rights:
    """An authorizer that applies the broker's own ACL rules to alice, and allows all other users everything.

    Attributes:
        request_count: the number of requests since `grant` whose result depended on the withdrawn rights.
    """

    def __init__(self):
        self._is_in_request = False
        self.grant([])

    def grant(self, rights, name="", *, withdrawn=(), during=ALWAYS):
        """Replace the rights, which `acls_of` reads. `during` numbers the requests that `request_count` counts."""
        self._all = _authorizer(rights, name)
        self._remaining = _authorizer([each for each in rights if each not in withdrawn], name)
        self._during = during
        self.request_count = 0

    def is_allowed(self, requester, *need):
        if requester.principal != "User:alice" or self._remaining.is_allowed(requester, *need):
            return True
        if not self._all.is_allowed(requester, *need):
            return False
        if not self._is_in_request:  # A handler makes its checks within one turn of the event loop.
            self._is_in_request = True
            self.request_count += 1
            asyncio.get_running_loop().call_soon(setattr, self, "_is_in_request", False)
        return self.request_count - 1 not in self._during


def _authorizer(rights, name):
    authorizer = AclAuthorizer(super_users=frozenset(), allow_without_acl=False)
    authorizer.load(acls_of(rights, name))
    return authorizer


@contextmanager
def broker_with(rights):
    with Broker(
        config=QUICK | KAFKA_EXPIRY | {"group.initial.rebalance.delay.ms": 0},
        security=Security(USERS, protocol="SASL_PLAINTEXT"),
        make_node=lambda settings, clock, **others: Node(settings, clock=clock, authorizer=rights, **others),
    ) as broker:
        yield broker
