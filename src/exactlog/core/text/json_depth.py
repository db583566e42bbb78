"""Limits the nesting of JSON. A parser's own limit depends on the version of Python and the stack."""

_AS_SQUARE = bytes.maketrans(b"{}", b"[]")
_NOT_BRACKETS = bytes(byte for byte in range(256) if byte not in b"[]{}")


def is_too_deep(text: bytes, depth_max: int) -> bool:
    """Return whether JSON text is nested more than `depth_max` levels deep."""
    if text.count(b"[") + text.count(b"{") <= depth_max:
        return False
    # Remove the strings, then repeatedly remove the innermost brackets. Each step runs in C.
    unescaped = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    brackets = b"".join(unescaped.split(b'"')[::2]).translate(_AS_SQUARE, _NOT_BRACKETS)
    for _ in range(depth_max):
        brackets = brackets.replace(b"[]", b"")
        if not brackets:
            break
    return bool(brackets)
