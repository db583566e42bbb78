"""Decides which member of a cluster serves a request. A route that is not listed here needs the leader."""

import asyncio
from asyncio.tasks import sleep
from typing import Final

from starlette.responses import Response

from exactlog.broker.services import Membership
from exactlog.core.model.errors import ExactlogError
from exactlog.http.api import PREFIX
from exactlog.http.cors import PREFLIGHT_ROUTE
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.problems import ProblemError, as_problem, unavailable
from exactlog.http.registry.serving import TEMPLATES as REGISTRY_ROUTES

_ON_EVERY_MEMBER: Final = frozenset(
    {"/metrics", "/livez", "/readyz", "/openapi.json", "/cluster", "/static/{name}", f"{PREFIX}/cluster"}
)
_FROM_OWN_COPY: Final = frozenset(
    PREFIX + "/topics/{topic}/partitions/{partition}/" + read
    for read in ("records", "stream", "versions", "versions/{version}")
)
_LEFT_TO_LEADER: Final = frozenset({404, 500, 503})
"""A follower cannot know that something does not exist, and the leader may be able to read what a follower cannot."""
_LEASE_POLL_S: Final = 0.005


async def serve_as_member(membership: Membership, route: str, handler: Handler, exchange: Exchange) -> Response | None:
    """Run the handler, or raise a problem that sends the client to the leader or asks it to retry."""
    if route in _ON_EVERY_MEMBER or route == PREFLIGHT_ROUTE:
        return await handler(exchange)
    if not membership.is_follower:
        await _wait_for_lease(membership, exchange.caller.services.config.cluster_timeout_ms / 1000)
        return await handler(exchange)
    if route in REGISTRY_ROUTES:  # their handler passes the request on
        return await handler(exchange)
    if route in _FROM_OWN_COPY and membership.is_current:
        try:
            return await handler(exchange)
        except (ExactlogError, OSError) as error:
            if as_problem(error).problem.status not in _LEFT_TO_LEADER:
                raise
    raise _redirect(membership, exchange)


def check_users_are_current(exchange: Exchange) -> None:
    """Raise a 503 problem if a password was rejected by a member that may not have the newest users."""
    services = exchange.caller.services
    has_password = services.config.http_protocol.has_sasl and b"authorization" in exchange.headers
    if has_password and services.cluster is not None and not services.cluster.is_current:
        raise unavailable("this member is out of sync, so it cannot verify the password", "Retry on another member.")


async def _wait_for_lease(membership: Membership, timeout_s: float) -> None:
    """Wait until no other member can have taken over, so that no read is stale."""
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s
    while not membership.is_current:
        if now() >= deadline:
            raise unavailable("this member cannot confirm that it is still the leader", "Retry on another member.")
        await sleep(_LEASE_POLL_S)


def _redirect(membership: Membership, exchange: Exchange) -> ProblemError:
    leader = membership.status().leader
    if leader is None:
        return unavailable("this member hears no leader", "Retry after a short delay, or on another member.")
    if leader.http_url is None:
        return unavailable(f"the leader, node {leader.node_id}, does not serve HTTP", "Set http.port on every member.")
    path, query = exchange.scope["raw_path"], exchange.scope["query_string"]
    root = exchange.caller.services.config.http_root
    location = leader.http_url + root + (path + b"?" + query if query else path).decode("latin-1")
    return ProblemError(
        307,
        "not-leader",
        f"this request needs the leader, which is node {leader.node_id}",
        hint="Send the same request to the URL in the Location header. curl does so with --location-trusted.",
        headers={"location": location},
    )
