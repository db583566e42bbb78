import re

import pytest

from exactlog.core.model.topic_name import collision_key, is_internal, reason_name_is_invalid


@pytest.mark.parametrize(
    "name", ["a", "Orders", "orders-2026.eu_west", "0", "...", "-", "_", "__consumer_offsets", "x" * 249]
)
def test_name_of_legal_characters_is_valid(name):
    assert reason_name_is_invalid(name) is None


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("", "empty"),
        (".", r"^'\.'"),
        ("..", r"^'\.\.'"),
        ("x" * 250, "250 .* 249"),
        ("a b", "'a b' .* ASCII"),
    ],
)
def test_invalid_name_is_reported_with_the_cause(name, reason):
    assert re.search(reason, reason_name_is_invalid(name))


@pytest.mark.parametrize("character", ["/", "\\", "\x00", "\n", " ", "é", "٣", "名", "$", ":", "*", "\ud800"])
@pytest.mark.parametrize("pattern", ["{}", "a{}", "{}a", "a{}b"])
def test_illegal_character_is_rejected_at_any_position(character, pattern):
    assert reason_name_is_invalid(pattern.format(character)) is not None


@pytest.mark.parametrize(("one", "other"), [("a.b", "a_b"), ("..a", "__a"), ("a.b_c", "a_b.c")])
def test_names_that_differ_only_in_dots_and_underscores_collide(one, other):
    assert collision_key(one) == collision_key(other)


@pytest.mark.parametrize(("one", "other"), [("a.b", "a-b"), ("a.b", "ab"), ("a", "A")])
def test_other_names_do_not_collide(one, other):
    assert collision_key(one) != collision_key(other)


def test_only_the_coordinator_topics_are_internal():
    names = ("__consumer_offsets", "__transaction_state", "__consumer.offsets", "__mine", "orders")

    assert [is_internal(name) for name in names] == [True, True, False, False, False]
