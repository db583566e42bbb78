"""A projection without a `forget` handler."""

from exactlog.journal import Journals


async def test_outbox_warns_once_for_many_purged_journals(caplog):
    async with Journals.open("memory:") as journals:
        outbox = journals.projection("mail", "carts", lambda event, output: output.produce("emails", event.key_id))
        for cart in "abc":
            await journals["carts", cart].append([1])
            await journals["carts", cart].purge()
        await outbox.run(follow=False)
    assert caplog.text.count("no `forget` handler") == 1
