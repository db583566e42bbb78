"""Shell completion of topic names, group ids and transactional ids, fetched from the broker with a short timeout."""

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Final

import click

from exactlog.cli.settings import Settings

if TYPE_CHECKING:
    from exactlog.client.ports import Client

COMPLETION_TIMEOUT_MS: Final = 200  # short, because the user is waiting at the prompt


def complete_topics(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:  # noqa: ARG001
    """Return the topic names that start with `incomplete`, or nothing if the broker is unreachable."""

    async def names(client: "Client") -> Iterable[str]:
        return [topic.name for topic in await client.list_topics()]

    return _complete(incomplete, context, names)


def complete_groups(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:  # noqa: ARG001
    """Return the group ids that start with `incomplete`, or nothing if the broker is unreachable."""

    async def names(client: "Client") -> Iterable[str]:
        return [group.group_id for group in await client.list_groups()]

    return _complete(incomplete, context, names)


def complete_transactional_ids(
    context: click.Context,
    parameter: click.Parameter,  # noqa: ARG001
    incomplete: str,
) -> list[str]:
    """Return the transactional ids that start with `incomplete`, or nothing if the broker is unreachable."""

    async def names(client: "Client") -> Iterable[str]:
        return [listing.transactional_id for listing in await client.list_transactions()]

    return _complete(incomplete, context, names)


def _complete(
    incomplete: str, context: click.Context, names: "Callable[[Client], Awaitable[Iterable[str]]]"
) -> list[str]:
    import asyncio  # noqa: PLC0415  imported lazily to keep startup fast

    from exactlog.cli.client import open_client  # noqa: PLC0415
    from exactlog.core.model.errors import ExactlogError  # noqa: PLC0415

    settings = context.ensure_object(Settings)
    settings.quiet = True

    async def ask() -> Iterable[str]:
        async with open_client(settings, default_ms=COMPLETION_TIMEOUT_MS) as client:
            return await names(client)

    try:
        found = asyncio.run(ask())
    except ExactlogError, OSError:
        return []  # an error message would garble the line being typed
    return [name for name in found if name.startswith(incomplete) and name.isprintable()]
