"""Orders and renewal information at an ACME CA, by certbot's ``acme`` library.

Every method blocks. The library is slow to import, so this module is imported only when a request is due.
"""

import random
import re
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from email.utils import parsedate_to_datetime
from tempfile import NamedTemporaryFile
from typing import Any, cast

import requests
from acme import challenges, client, crypto_util, errors, messages
from josepy.errors import Error as JoseError
from josepy.json_util import encode_b64jose, field
from josepy.jwa import ES256
from josepy.jwk import JWKEC
from requests.adapters import HTTPAdapter
from urllib3.util import create_urllib3_context

from cluster.records.certificates import AcmeSettings
from synod.api.elbv2.acme_keys import OrderFailed, private_key

REQUEST_TIMEOUT_S = 20
RETRY_AFTER_S_MAX = 7 * 86_400.0
RATE_LIMITED_S = 3_600.0
"""How long a rate limit lasts if the CA does not say."""
_UNREACHED = ("dns", "connection", "unauthorized", "incorrectResponse")
"""The errors of a challenge that did not get our answer."""
_PASSING = ("serverInternal", "badNonce", "blank")
"""The errors after which an order may still succeed. The last has no type, as that of a proxy."""
_GONE = (404, 410)
"""The statuses that end an order whatever the body says. Otherwise its URL would be asked for ever."""


def thumbprint_of(account_key: bytes) -> str:
    return encode_b64jose(JWKEC(key=private_key(account_key)).thumbprint())


class _Adapter(HTTPAdapter):
    """Verifies servers as urllib3 does, but accepts the private CAs that ``journal.util.trust`` does."""

    def __init__(self) -> None:
        super().__init__()
        self._context = create_urllib3_context()  # requests loads the authorities into it
        self._context.verify_flags &= ~ssl.VERIFY_X509_STRICT

    def build_connection_pool_key_attributes(self, *arguments: Any, **options: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*arguments, **options)
        return host, {**pool, "ssl_context": self._context}


class _Session:
    """Requests to a CA about one host. Public methods raise ``OrderFailed``."""

    def __init__(self, settings: AcmeSettings, host: str, account: JWKEC | None = None) -> None:
        self._settings, self._host = settings, host
        self._net = client.ClientNetwork(account, alg=ES256, user_agent="synod", timeout=REQUEST_TIMEOUT_S)
        self._net.session.hooks["response"].append(self._note_response)
        self._net.session.mount("https://", _Adapter())
        self._is_gone = False
        self.retry_after_s = 0.0
        """What the CA's last response asked for."""

    def _note_response(self, response: requests.Response, **_options: Any) -> None:
        self._is_gone = response.status_code in _GONE
        self.retry_after_s = retry_after_s(
            response.headers.get("Retry-After", ""), response.headers.get("Date", "")
        )

    @contextmanager
    def _talking(self) -> Iterator[None]:
        with ExitStack() as stack:
            stack.callback(self._net.session.close)
            if self._settings.root:
                file = stack.enter_context(NamedTemporaryFile(buffering=0))
                file.write(self._settings.root.encode())
                self._net.verify_ssl = cast(bool, file.name)  # it goes to requests, which takes a path too
            try:
                yield
            except messages.Error as error:
                raise self._refusal(error) from None
            except requests.RequestException as error:
                why = re.sub(r"<[^>]*>[:,] | at 0x\w+", "", str(error).rpartition("Caused by ")[2])
                raise OrderFailed(f"the CA at {self._settings.directory} cannot be reached: {why}") from None
            except (errors.Error, JoseError, ValueError, LookupError, TypeError, AttributeError) as error:
                why = f"{self._settings.directory} does not answer as an ACME CA does: {error!r}"
                raise OrderFailed(why, self.retry_after_s, ends_order=self._is_gone) from None

    def _refusal(self, error: messages.Error) -> OrderFailed:
        code = str(error.typ).rpartition(":")[2]
        why = f"the CA says {code}: {str(error.detail or error.description or 'no reason')[:400]}"
        if code == "rateLimited":
            return OrderFailed(why, self.retry_after_s or RATE_LIMITED_S)
        if code in _UNREACHED:
            port = self._settings.http_port
            why += f". Does {self._host} point to the balancers, and is their port {port} open?"
        return OrderFailed(why, self.retry_after_s, ends_order=self._is_gone or code not in _PASSING)


class RenewalInfo(_Session):
    """ARI. The library's own call trusts this machine's clock, and draws another time at each request."""

    def renewal_in_s(self, certificate_id: str, now: float) -> float | None:
        """Return how soon the CA wants a certificate renewed, by its own clock; None if it does not say."""
        with self._talking():
            url = self._net.get(self._settings.directory).json().get("renewalInfo")
            if not url:
                return None
            response = self._net.get(f"{url.rstrip('/')}/{certificate_id}")
            window = response.json()["suggestedWindow"]
            start, end = (datetime.fromisoformat(window[edge]).timestamp() for edge in ("start", "end"))
            if end <= start:
                raise ValueError("its renewal window is empty")
            if date := response.headers.get("Date"):
                now = parsedate_to_datetime(date).timestamp()
            return max(0.0, random.Random(certificate_id).uniform(start, end) - now)


class _Renewal(messages.NewOrder):
    replaces: str = field("replaces")


class Order(_Session):
    """One attempt at an order."""

    def __init__(self, settings: AcmeSettings, account_key: bytes, host: str, key: bytes) -> None:
        self._account = JWKEC(key=private_key(account_key))
        super().__init__(settings, host, self._account)
        self._request = crypto_util.make_csr(key, [host])
        self._answered: set[str] = set()

    def log_in(self) -> None:
        """Create the account, or find the one that the key has."""
        contact = self._settings.contact or None
        wanted = messages.NewRegistration.from_data(email=contact, terms_of_service_agreed=True)
        with self._talking():
            directory = client.ClientV2.get_directory(self._settings.directory, self._net)
            self._client = client.ClientV2(directory, self._net)
            try:
                self._client.new_account(wanted)
            except errors.ConflictError as known:
                self._net.account = messages.RegistrationResource(body=wanted, uri=known.location)
                if contact:
                    self._post(known.location, messages.UpdateRegistration(contact=wanted.contact))

    def place(self, replaces: str = "") -> str:
        """Return the URL of a new order. ``replaces``: the id of the certificate that it renews."""
        with self._talking():
            directory = self._client.directory
            if replaces and hasattr(directory, "renewalInfo"):
                host = messages.Identifier(typ=messages.IDENTIFIER_FQDN, value=self._host)
                # An order that we have lost may replace it already, or it may be another account's.
                try:
                    with suppress(errors.ConflictError):
                        order = _Renewal(identifiers=[host], replaces=replaces)
                        return self._post(directory["newOrder"], order).headers["Location"]
                except messages.Error as error:
                    if error.code == "rateLimited":
                        raise
            return str(self._client.new_order(self._request).uri)

    def advance(self, url: str) -> bytes | None:
        """Do what the order needs next; return the certificate's chain once there is one."""
        with self._talking():
            order = messages.Order.from_json(self._post(url).json())
            if order.status == messages.STATUS_VALID:
                return self._post(order.certificate).content
            if order.status == messages.STATUS_READY:
                self._client.begin_finalization(messages.OrderResource(body=order, csr_pem=self._request))
            elif order.status != messages.STATUS_PROCESSING:
                order_pause_s = self.retry_after_s
                for authorization in order.authorizations:
                    self._prove(messages.Authorization.from_json(self._post(authorization).json()))
                self.retry_after_s = max(self.retry_after_s, order_pause_s)
                if order.status != messages.STATUS_PENDING:
                    raise order.error or OrderFailed("the CA has given the order up", ends_order=True)
            return None

    def _prove(self, authorization: messages.Authorization) -> None:
        offered = [one for one in authorization.challenges if isinstance(one.chall, challenges.HTTP01)]
        if offered and offered[0].error:
            raise offered[0].error
        if authorization.status == messages.STATUS_PENDING:
            if not offered:
                raise OrderFailed("the CA offers no HTTP-01 challenge", ends_order=True)
            # Boulder calls a challenge pending until it is validated. It counts a second answer as another
            # validation, or refuses it with 409, which we get if an earlier attempt has answered.
            if offered[0].status == messages.STATUS_PENDING and offered[0].uri not in self._answered:
                with suppress(errors.ConflictError):
                    self._client.answer_challenge(offered[0], offered[0].chall.response(self._account))
                self._answered.add(offered[0].uri)

    def _post(self, url: str, body: Any = None) -> requests.Response:
        return self._net.post(url, body, new_nonce_url=self._client.directory["newNonce"])


def retry_after_s(header: str, date: str) -> float:
    """Return the seconds of a ``Retry-After``. A date is compared with the CA's own clock, ``date``."""
    try:
        if header.isdecimal():
            return min(float(header), RETRY_AFTER_S_MAX)
        seconds = (parsedate_to_datetime(header) - parsedate_to_datetime(date)).total_seconds()
    except ValueError, TypeError, OverflowError:
        return 0.0
    return max(0.0, min(seconds, RETRY_AFTER_S_MAX))
