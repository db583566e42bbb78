"""The ids that `journals[topic, id]` accepts."""

import pytest

from exactlog.core.journal.validation import check_key
from exactlog.errors import JournalInputError


def test_integer_id_names_the_same_journal_as_its_text():
    assert check_key(("carts", 17)) == check_key(("carts", "17"))


@pytest.mark.parametrize("key_id", [True, 17.0, None])
def test_other_ids_are_rejected(key_id):
    with pytest.raises(JournalInputError, match="a journal id"):
        check_key(("carts", key_id))
