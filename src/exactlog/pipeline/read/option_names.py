"""Makes errors name the arguments of a function or command that passes them on as Spark's read options."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from exactlog.core.model.errors import ExactlogError


@contextmanager
def naming_options(own_words: Mapping[str, str]) -> Iterator[None]:
    """Replace each key with its value in an error's message and hint."""
    try:
        yield
    except ExactlogError as error:
        for spark_words, words in own_words.items():
            if spark_words in str(error):
                error.args = (str(error).replace(spark_words, words),)
            error.hint = error.hint.replace(spark_words, words).strip()
        raise
