"""A projection without a `forget` handler."""

import pytest

from exactlog.journal import Journals


@pytest.mark.parametrize("has_view", [False, True])
async def test_only_a_view_warns_and_once_for_many_purged_journals(caplog, sqlite_view, has_view):
    async with Journals.open("memory:") as journals:
        projection = journals.projection(
            "mail", "carts", lambda *_: None, database=sqlite_view.url if has_view else None
        )
        for cart in "abc":
            await journals["carts", cart].append([1])
            await journals["carts", cart].purge()
        await projection.run(follow=False)
    assert caplog.text.count("no `forget` handler") == int(has_view)
