"""A failure shows its values, and says how to repeat it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.architecture import tree
from tests.peers import gate
from tests.support import waiting


@pytest.mark.parametrize("module", [gate, tree, waiting])
def test_assertions_of_a_support_module_are_rewritten_to_show_their_values(module):
    assert "@pytest_ar" in vars(module)


def test_failed_property_prints_the_decorator_that_reproduces_it():
    @given(st.booleans())
    def is_always_true(value):
        assert value

    with pytest.raises(AssertionError, match="@reproduce_failure"):
        is_always_true()
