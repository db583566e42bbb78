"""Rows with the column names and the widths that users' files have."""

REAL_NAMES = (
    *("Order ID", "Sepal.Length", "No.", "price ($)", "km/h", "50%", "#", "Unnamed: 0", "@timestamp", "_id", "2024"),
    *("Größe", "名前", "it's", 'size "in"', "a`b", "a,b;c", "x[0]", "{x}", "a=b", "two\nlines", " padded "),
    *("select", "order", "row", "file", "Date", "Offset"),
)

FILTERED = {"field_2": 3, "field_39": 4, "_is_deleted": False}
"""Columns of the table of `growing_rows`, each with a value that it has."""


def growing_rows() -> list[list[dict[str, object]]]:
    """Return the rows of three exports, whose table grows past the 32 columns that Delta measures by default."""
    return [
        [{"id": number, "shop": "Köln 1"} | {f"field_{n}": number for n in range(width)} for number in numbers]
        for numbers, width in (((0, 1), 2), ((2, 3), 20), ((4, 5), 40))
    ]
