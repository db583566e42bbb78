"""Kafka's formula that maps a group id or transactional id to a partition of its coordinator's topic."""

from typing import Final

_MODULUS: Final = 2**32
_SIGN: Final = 2**31


def java_string_hash(text: str) -> int:
    """Compute Java's `String.hashCode`: a signed 32-bit hash of the UTF-16 code units."""
    units = text.encode("utf-16-be", "surrogatepass")
    result = 0
    for at in range(0, len(units), 2):
        result = (31 * result + (units[at] << 8 | units[at + 1])) % _MODULUS
    return result - _MODULUS if result >= _SIGN else result


def coordinator_partition(key: str, partition_count: int) -> int:
    """Return `abs(hash) % partition_count`. As in Kafka, the hash -2^31 maps to partition 0."""
    if partition_count == 1:
        return 0
    found = java_string_hash(key)
    return 0 if found == -_SIGN else abs(found) % partition_count
