"""The rules that all forms share: a repeated submission has no second effect, and a mistake returns the form.

A form is posted to the address of its page. After a rejection, that page is rendered again, and its template takes the
error from `rejection` and the user's input from `typed`.
"""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Final
from urllib.parse import urlencode

from starlette.responses import Response

from exactlog.core.model.errors import ExactlogError
from exactlog.http.exchange import Exchange, Handler, parse_fields
from exactlog.http.submissions import is_rejection

_TOKEN_FIELD: Final = "form_token"  # noqa: S105  not a secret
_OUTDATED: Final = frozenset({"log-changed", "transaction-state"})
"""The form named a topic or a transaction that is gone. A new form would offer to act on its successor."""


def with_form_rules(routes: Sequence[tuple[str, str, Handler]]) -> list[tuple[str, str, Handler]]:
    """Return the routes with the rules applied to each POST."""
    pages = {path: handler for method, path, handler in routes if method == "GET"}
    return [
        (method, path, partial(_submit, handler, pages[path]) if method == "POST" else handler)
        for method, path, handler in routes
    ]


def with_query_form(page: Handler, *, kept: Collection[str] = ()) -> Handler:
    """Return the handler of a page whose form is its query. After a mistake, the page gets only the `kept` fields."""

    async def handle(exchange: Exchange) -> Response | None:
        if exchange.rejection is not None:
            return await page(exchange)
        try:
            return await page(exchange)
        except ExactlogError as error:
            exchange.fields = parse_fields(exchange.scope["query_string"], keeps_blank=False)
            query = {name: value for name, value in exchange.fields.items() if name in kept}
            exchange.scope["query_string"] = urlencode(query).encode()
            return await _return_form(exchange, page, error)

    return handle


async def _submit(action: Handler, page: Handler, exchange: Exchange) -> Response | None:
    fields = parse_fields(await exchange.body(), keeps_blank=False)
    token = fields.pop(_TOKEN_FIELD, None)
    exchange.fields = fields
    try:
        if token is None:  # a script has no rendered form, and each of its requests is meant
            return await action(exchange)
        scope = exchange.scope
        request = (exchange.caller.identity.principal, scope["path"], scope["query_string"], sorted(fields.items()))
        return await exchange.server.submissions.run_once(token, request, partial(action, exchange))
    except ExactlogError as error:
        return await _return_form(exchange, page, error)


async def _return_form(exchange: Exchange, page: Handler, error: ExactlogError) -> Response:
    """Render a page with the error. Raise the error if the page cannot help, or cannot be shown."""
    rejected = exchange.problem_of(error)
    problem = rejected.problem
    if not exchange.wants_page or not is_rejection(rejected) or problem.code in _OUTDATED or rejected.headers:
        raise error
    exchange.rejection = problem
    try:
        response = await page(exchange)
    except ExactlogError:
        raise error from None
    assert response is not None
    response.status_code = problem.status
    return response
