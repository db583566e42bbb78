"""Changes the whitespace of JSON text. Parsing and printing it again would round its numbers to doubles."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

_TOKEN: Final = re.compile(r'"(?:[^"\\]|\\.)*+"?|\{\s*\}|\[\s*\]|[{}\[\],:]|[^\s{}\[\],:"]+', re.DOTALL)
_INDENT_MAX: Final = 40  # levels; without a limit, the result could grow with the square of the text


def minified(text: str) -> str:
    return "".join(_tokens(text))


def indented(text: str) -> str:
    """Put each member on a line of its own."""
    parts, depth = [], 0
    for token in _tokens(text):
        depth += (token in {"{", "["}) - (token in {"}", "]"})
        line = "\n" + "  " * min(depth, _INDENT_MAX)
        parts.append(token + line if token in {"{", "[", ","} else line + token if token in {"}", "]"} else token)
        parts.append(" " * (token == ":"))  # noqa: S105  not a secret
    return "".join(parts)


def _tokens(text: str) -> Iterator[str]:
    for match in _TOKEN.finditer(text.removeprefix("\ufeff")):
        found = match[0]
        if found[0] in "{[":
            found = "".join(found.split())
        elif "\\" in found:
            with suppress(ValueError):  # half a surrogate pair stays an escape, because UTF-8 cannot hold it
                found = json.dumps(json.loads(found), ensure_ascii=False).encode(errors="backslashreplace").decode()
        yield found
