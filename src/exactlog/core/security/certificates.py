"""Reads the expiry time of an X.509 certificate, and names its subject as Kafka does.

OpenSSL has already accepted every certificate that arrives here, so the DER reader checks nothing.

Kafka's principal is Java's RFC 2253 form of the subject. An attribute without a keyword in that RFC is written as its
object identifier, `#` and the hexadecimal DER of its value. Earlier releases of exactlog wrote OpenSSL's name and the
text instead, and ACLs in that spelling still apply.
"""

import calendar
import re
from collections.abc import Iterator, Sequence
from typing import Final

_KEYWORDS: Final = {
    "commonName": "CN",
    "organizationalUnitName": "OU",
    "organizationName": "O",
    "localityName": "L",
    "stateOrProvinceName": "ST",
    "countryName": "C",
    "streetAddress": "STREET",
    "domainComponent": "DC",
    "userId": "UID",
}
_OIDS: Final = {
    "emailAddress": "1.2.840.113549.1.9.1",
    "unstructuredName": "1.2.840.113549.1.9.2",
    "jurisdictionLocalityName": "1.3.6.1.4.1.311.60.2.1.1",
    "jurisdictionStateOrProvinceName": "1.3.6.1.4.1.311.60.2.1.2",
    "jurisdictionCountryName": "1.3.6.1.4.1.311.60.2.1.3",
    "surname": "2.5.4.4",
    "serialNumber": "2.5.4.5",
    "title": "2.5.4.12",
    "description": "2.5.4.13",
    "businessCategory": "2.5.4.15",
    "postalCode": "2.5.4.17",
    "name": "2.5.4.41",
    "givenName": "2.5.4.42",
    "initials": "2.5.4.43",
    "generationQualifier": "2.5.4.44",
    "dnQualifier": "2.5.4.46",
    "pseudonym": "2.5.4.65",
    "organizationIdentifier": "2.5.4.97",
}
"""The other attributes that occur in subjects, by OpenSSL's name. A rarer one keeps that name in a principal."""
_NAMES_BY_OID: Final = {oid: name for name, oid in _OIDS.items()}
_SPECIAL: Final = re.compile(r'[,=+<>#;"\\]|^ | $')
_HEXADECIMAL_ATTRIBUTE: Final = re.compile(r"(?<=[:,+])([\d.]+)=#((?:[0-9a-f]{2}){2,})(?=[,+]|$)")
_VERSION_TAG: Final = 0xA0
_UTC_TIME_TAG: Final = 0x17
_ENCODINGS: Final = {0x14: "latin-1", 0x1C: "utf-32-be", 0x1E: "utf-16-be"}
"""The string types that are not UTF-8 or a subset of it, by tag."""

Subject = Sequence[Sequence[tuple[str, str]]]
"""A subject as `ssl` reports it: the names and texts of each component's attributes."""


def expiry_s(certificate: bytes) -> int:
    """Return the end of a DER certificate's validity, in seconds since 1970."""
    not_after = _children(_fields(certificate)[3])[1]
    text = _content(not_after).decode()
    if not_after[0] == _UTC_TIME_TAG:
        text = ("19" if text >= "50" else "20") + text
    return calendar.timegm((int(text[:4]), *(int(text[start : start + 2]) for start in range(4, 14, 2))))


def principal_of(certificate: bytes, subject: Subject) -> str:
    """Return Kafka's principal for a DER certificate, whose parsed subject is `subject`."""
    values = (_children(each)[1] for component in _children(_fields(certificate)[4]) for each in _children(component))
    components = ["+".join(_attribute(name, text, next(values)) for name, text in each) for each in subject]
    return "User:" + ",".join(reversed(components))


def former_spelling(principal: str) -> str:
    """Return the principal as earlier releases wrote it. Most principals have only one spelling."""

    def readable(found: re.Match[str]) -> str:
        if found[1] not in _NAMES_BY_OID:
            return found[0]
        value = bytes.fromhex(found[2])
        text = _content(value).decode(_ENCODINGS.get(value[0], "utf-8"), "replace")
        return f"{_NAMES_BY_OID[found[1]]}={_escape(text)}"

    return _HEXADECIMAL_ATTRIBUTE.sub(readable, principal) if "=#" in principal else principal


def _attribute(name: str, text: str, value: bytes) -> str:
    return f"{_OIDS[name]}=#{value.hex()}" if name in _OIDS else f"{_KEYWORDS.get(name, name)}={_escape(text)}"


def _escape(text: str) -> str:
    return _SPECIAL.sub(r"\\\g<0>", text)


def _fields(certificate: bytes) -> list[bytes]:
    """Return the signed fields: the serial number, signature algorithm, issuer, validity, subject and so on."""
    fields = _children(_children(certificate)[0])
    return fields[1:] if fields[0][0] == _VERSION_TAG else fields


def _children(element: bytes) -> list[bytes]:
    return list(_elements(_content(element)))


def _elements(content: bytes) -> Iterator[bytes]:
    while content:
        _, end = _bounds(content)
        yield content[:end]
        content = content[end:]


def _content(element: bytes) -> bytes:
    return element[slice(*_bounds(element))]


def _bounds(element: bytes) -> tuple[int, int]:
    """Return where the content of the first DER element starts and ends."""
    if element[1] < 0x80:
        return 2, 2 + element[1]
    start = 2 + (element[1] & 0x7F)
    return start, start + int.from_bytes(element[2:start])
