"""The hosts for which HAProxy would choose a certificate."""

import re
from contextlib import suppress

lazy from cryptography import x509

_HOST = re.compile(r"(\*\.)?[a-z0-9_.-]{1,253}")


def names_in(pem: bytes) -> set[str]:
    """Return the alternative and common names of the first certificate; none if there is no certificate."""
    names: list[str] = []
    with suppress(
        ValueError,
        x509.InvalidVersion,
        x509.ExtensionNotFound,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ):
        leaf = x509.load_pem_x509_certificate(pem)
        names += (str(name.value) for name in leaf.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME))
        alternatives = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        names += alternatives.value.get_values_for_type(x509.DNSName)
    return set(filter(_HOST.fullmatch, map(str.lower, names)))
