"""Certificates that the cluster obtains by ACME (RFC 8555). Their keys are secrets. PURE."""

import re

from cluster.codec import Record
from journal.util.lazy import dataclass

SECRETS = "synod.acme/"
"""Before a host, the name of its certificate's secret. No team's name has a dot, so no team owns these."""
LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
HTTPS_PORT = 443
ROOT_BYTES_MAX = 16 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class AcmeSettings(Record):
    """Which CA issues the certificates."""

    directory: str = ""
    """Its URL. Empty: the default."""
    root: str = ""
    """PEM: what to trust the directory's server by. Empty: the public CAs."""
    contact: str = ""
    """An email address."""
    http_port: int = 80
    """Where the CA's challenges reach the balancers."""

    def problem(self) -> str | None:
        if not re.fullmatch(r"(https://[\w\[][!-~]{0,500})?", self.directory, re.ASCII):
            return f"the directory must be an https:// URL, not {self.directory[:100]!r}"
        if not re.fullmatch(r"([\w.+-]{1,64}@[\w.-]{1,253})?", self.contact, re.ASCII):
            return f"the contact must be an email address, not {self.contact[:100]!r}"
        if len(self.root) > ROOT_BYTES_MAX:
            return f"the root certificate has more than {ROOT_BYTES_MAX} bytes"
        return None if 0 < self.http_port < 65_536 else f"port {self.http_port} is outside 1 to 65535"


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacedOrder(Record):
    """An order that counts against the budget. ``team``: empty for the operator."""

    placed_at: float
    team: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate(Record):
    """What became of the orders for one host. Times are in seconds since the epoch."""

    host: str
    thumbprint: str = ""
    """Of the account's key, which is all that a balancer needs to answer a challenge."""
    directory: str = ""
    """Of the CA that issued the present certificate."""
    valid_from: float = 0.0
    expires_at: float = 0.0
    """0: there is no certificate yet."""
    obtained_at: float = 0.0
    checked_at: float = 0.0
    check_after_s: float = 0.0
    """When the CA was last asked for renewal information (ARI, RFC 9773), and the pause after that."""
    advised_at: float = 0.0
    """When the CA wants it renewed. 0: it has not said."""
    redirects: bool = False
    """Whether every balancer has served it, so that plain requests can be sent to HTTPS."""
    order: str = ""
    """The URL of an unfinished order, which the next attempt continues."""
    asked: AcmeSettings | None = None
    """Of the last attempt; its ``root`` is a digest."""
    failures: int = 0
    """In a row."""
    failed_at: float = 0.0
    retry_after_s: float = 0.0
    """How long the CA has asked to be left alone after that."""
    placed: tuple[PlacedOrder, ...] = ()
    """Its recent orders, whether or not they succeeded."""
    first_order: PlacedOrder | None = None
    """The order for its first certificate, which counts against the limit of its domain."""
    deferred_at: float = 0.0
    """When the budget last had no order for it."""
    cause: str = ""
    """Why there is no new certificate, for people."""

    def problem(self) -> str | None:
        if not re.fullmatch(r"[A-Za-z0-9_-]{0,100}", self.thumbprint):
            return "the thumbprint is not base64url"
        return host_refusal(self.host) or None


def host_refusal(host: str) -> str:
    """Return why an HTTP challenge cannot prove that a host is ours; "" if it can."""
    if set(host) & set("*?"):
        return f"{host[:100]} has a wildcard: name each host"
    if re.fullmatch(r"[0-9.]+|\[?[0-9a-f]*:[0-9a-f.]*:[0-9a-f:.]*\]?", host):
        return f"{host[:100]} is an IP address, not a domain name"
    label = r"(?!-)[a-z0-9-]{1,63}(?<!-)"
    if len(host) > 253 or not re.fullmatch(rf"({label}\.)+{label}", host):
        return f"{host[:100]!r} is not a full domain name in ASCII, such as shop.example"
    return ""
