"""A body with too many items is rejected before the rest of it is parsed."""

import json

import pytest

from exactlog.http.item_counts import check_item_counts
from exactlog.http.limits import RECORDS_PER_REQUEST_MAX
from exactlog.http.problems import ProblemError


@pytest.mark.parametrize("field", ["records", "offsets"])
def test_parsing_stops_at_the_first_item_beyond_the_limit(field):
    unfinished = f'{{"{field}": [' + "{}," * (RECORDS_PER_REQUEST_MAX + 1) + "not JSON"

    with pytest.raises(ProblemError, match=f"{RECORDS_PER_REQUEST_MAX} {field}"):
        check_item_counts(unfinished)


def test_items_inside_a_json_value_are_not_counted():
    value = {"json": {"records": [{}] * (2 * RECORDS_PER_REQUEST_MAX)}}

    assert check_item_counts(json.dumps({"records": [{"value": value}] * 2})) is None
