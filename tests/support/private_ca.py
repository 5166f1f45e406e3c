"""A server whose CA is like that of a plain ``openssl req -x509``: it has no extension for key usage."""

import ssl
from datetime import datetime
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat


def private_server(folder, name="localhost", *, has_alternative_names=True):
    """Return the context of a server for ``name`` and 127.0.0.1, and the file of its CA."""
    ca_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    ca_name, own_name = map(x509.Name.from_rfc4514_string, ("CN=private", f"CN={name}"))

    def issue(subject, subject_key, extension):
        valid = datetime(2020, 1, 1), datetime(2120, 1, 1)
        serial = x509.random_serial_number()
        builder = x509.CertificateBuilder(ca_name, subject, subject_key.public_key(), serial, *valid)
        return (
            builder.add_extension(extension, False).sign(ca_key, hashes.SHA256()).public_bytes(Encoding.PEM)
        )

    names = x509.SubjectAlternativeName([x509.DNSName(name), x509.IPAddress(ip_address("127.0.0.1"))])
    extension = names if has_alternative_names else x509.BasicConstraints(False, None)
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (folder / "ca.pem").write_bytes(issue(ca_name, ca_key, x509.BasicConstraints(True, None)))
    (folder / "server.pem").write_bytes(issue(own_name, key, extension) + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.pem")
    return context, folder / "ca.pem"
