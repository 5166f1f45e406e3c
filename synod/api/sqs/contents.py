"""Validation of message contents, and the checksums that SDKs verify. PURE."""

import hashlib
import re
from collections.abc import Mapping
from typing import Any

from cluster.messages.records import Attribute
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.protocols.xml import IMPOSSIBLE

ATTRIBUTES_MAX = 10

_NAME = re.compile(r"(?!aws\.|amazon\.)[\w-]+(\.[\w-]+)*", re.ASCII | re.IGNORECASE)
_TYPE = re.compile(r"(String|Number|Binary)(\.[ -~]{1,249})?")
_NUMBER = re.compile(r"[+-]?([0-9]{1,130}(\.[0-9]{0,130})?|\.[0-9]{1,130})([eE][+-]?[0-9]{1,3})?")


def checked_text(text: str | None, where: str) -> str:
    """Return text that a receiver of either protocol gets unchanged. Raises ``ApiError``."""
    if not text:
        raise invalid(f"{where} must not be empty.")
    if found := IMPOSSIBLE.search(text):
        why = f"{where}: character {found.start() + 1} is U+{ord(found[0]):04X}, which is not allowed."
        raise ApiError("InvalidMessageContents", why)
    return text


def read_attributes(given: Mapping[str, Mapping[str, Any]]) -> dict[str, Attribute]:
    """Raises ``ApiError``."""
    if len(given) > ATTRIBUTES_MAX:
        raise invalid(f"A message has at most {ATTRIBUTES_MAX} attributes, not {len(given)}.")
    return {name: _read_attribute(name, said) for name, said in given.items()}


def _read_attribute(name: str, said: Mapping[str, Any]) -> Attribute:
    where, kind = f"Message attribute {name[:60]!r}", _TYPE.fullmatch(said["DataType"])
    if len(name) > 256 or not _NAME.fullmatch(name):
        raise invalid(
            f"{where}: a name is up to 256 letters, digits, _, - and single dots; AWS. is reserved."
        )
    if kind is None:
        raise invalid(f"{where}: DataType must be String, Number or Binary.")
    if kind[1] == "Binary":
        if not said.get("BinaryValue"):
            raise invalid(f"{where}: BinaryValue must not be empty.")
        return Attribute(data_type=kind[0], value=said["BinaryValue"])
    text = checked_text(said.get("StringValue"), f"{where}: StringValue")
    if kind[1] == "Number" and not _NUMBER.fullmatch(text):
        raise invalid(f"{where}: {text[:60]!r} is not a number.")
    return Attribute(data_type=kind[0], value=text.encode())


def shown_attribute(attribute: Attribute) -> dict[str, Any]:
    if attribute.data_type.startswith("Binary"):
        return {"DataType": attribute.data_type, "BinaryValue": attribute.value}
    return {"DataType": attribute.data_type, "StringValue": attribute.value.decode()}


def md5(data: bytes) -> str:
    return hashlib.md5(data, usedforsecurity=False).hexdigest()


def md5_of_attributes(attributes: Mapping[str, Attribute]) -> str | None:
    """Return SQS's checksum: over name, type, kind of value and value of each attribute, by name."""

    def sized(data: bytes) -> bytes:
        return len(data).to_bytes(4) + data

    parts = []
    for name, it in sorted(attributes.items()):
        kind = b"\2" if it.data_type.startswith("Binary") else b"\1"
        parts += [sized(name.encode()), sized(it.data_type.encode()), kind, sized(it.value)]
    return md5(b"".join(parts)) if parts else None


def sequence_number(revision: int, position: int) -> str:
    return f"{revision:016d}{position:04d}"
