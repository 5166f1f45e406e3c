"""Obtains and renews the certificates of ``synod expose --https``, in every API process.

One process at a time has a host's lock. It stores the new key, then the order's URL, and only then lets the
CA validate and issue. So whoever comes after a process that was killed finishes the same order. Each write is
conditional on the host's record, and a certificate is stored together with that.
"""

import os
import uuid
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from importlib import import_module
from math import inf

import trio

from cluster import keys
from cluster.alarms import built_in
from cluster.controller import Context, Key, Result
from cluster.controller.runner import Runner
from cluster.controller.runtime import Calling, Surroundings
from cluster.kinds import Kind
from cluster.network import https
from cluster.network.certificate_names import names_in
from cluster.offers.common import delete_if, put_if, together
from cluster.records.certificates import LETS_ENCRYPT, SECRETS, AcmeSettings, Certificate
from cluster.records.secrets import SecretVersion
from cluster.secrets import store
from cluster.secrets.references import CURRENT, SecretMissing
from cluster.secrets.versions import new_secret, with_version
from cluster.state import At, ClusterState
from cluster.update import Contended, change, transact
from journal.client.transactions import Transaction
from journal.errors import VaultClosed
from journal.offers import Offer
from journal.recipes import lock
from synod.api.core.calls import Api
from synod.api.elbv2.acme_budget import OverBudget, charge, counted_until, payer_of, require_share_of_domain
from synod.api.elbv2.acme_keys import OrderFailed, certificate_id, new_key, private_key, validity_of
lazy from synod.api.elbv2.acme_client import Order, RenewalInfo, thumbprint_of

ACCOUNT_KEY = SECRETS + "account"
"""No host has this name: it lacks a dot."""
NEXT_KEY = "/next-key"
"""After the name of a host's secret: the key of its unfinished order."""
LOCK_TTL_S = 5.0
BALANCERS_WAIT_S = 20.0
"""How long an order waits for all balancers to answer. The CA may never ask those that are left."""
ORDER_S_MAX = 300.0
POLL_S = (0.25, 10.0)
"""The first and the longest pause between two looks at an order, unless the CA asks for more."""
CHECK_S = 600.0
"""The longest sleep: the clock may be set, or a secret deleted."""
ORDERS_AT_ONCE = 4

_in_thread = partial(trio.to_thread.run_sync, abandon_on_cancel=True)


class Certifier(Calling):
    """It has one key. Its runner has one for each host."""

    name = "certifier"
    kinds = (
        *(Kind.LISTENER, Kind.SERVICE, Kind.REGISTERED_TARGET, Kind.BALANCER_PROCESS),
        *(Kind.ACME_SETTINGS, Kind.CERTIFICATE),
    )

    def __init__(self, api: Api) -> None:
        self._api = api
        self.runner = Runner(calls_max=ORDERS_AT_ONCE, backoff_s=(1.0, 60.0))
        self._seen: dict[str, object] = {}
        """By host, what its last call was to act on."""

    def keys(self, context: Context) -> Iterable[Key]:
        return [("hosts",)]

    def reconcile(self, context: Context, key: Key) -> Result:
        state, now = context.state, context.now
        wanted, settings = https.wanted_hosts(state), https.settings_of(state)
        offers: list[Offer] = []
        seen = {}
        for host in sorted(wanted):
            if at := https.certificate_of(state, host):
                if not at.record.redirects and https.is_served_everywhere(state, host):
                    offers.append(_redirect(at, True))
                seen[host] = (
                    settings,
                    at.revision,
                    https.silent_balancers(state, at.record),
                    set(https.serving_balancers(state)),
                )
            else:
                offers.append(put_if(_key(host), 0, Certificate(host=host), f"want a certificate for {host}"))
        for host in seen:
            if seen[host] != self._seen.get(host) or (host,) not in self.runner.keys:
                self.runner.add((host,))
                self.runner.hurry((host,))
        self._seen = dict(seen)
        unused = _unused(state, settings, now)
        offers += (_erasure(at) for at, until in unused if until <= now)
        offers += (_redirect(at, False) for at, until in unused if until > now and at.record.redirects)
        return Result(offers, wake_at=min((until for _, until in unused if now < until < inf), default=None))

    async def shell(self, surroundings: Surroundings) -> None:
        warn = partial(surroundings.log.warning, "certificate.delayed")
        await self.runner.run(self._keep, lambda key, error: warn(host=key[0], reason=str(error)))

    async def _keep(self, key: Key) -> float | None:
        (host,), api = key, self._api
        locked = partial(
            lock, api.journal, Kind.ORDER_LOCK.key(host).removesuffix(b"/line/"), ttl_s=LOCK_TTL_S
        )
        if (wait_s := await self._wait_s(host)) == 0:
            async with locked():
                if await self._wait_s(host) == 0 and (at := https.certificate_of(api.live.state, host)):
                    return await _Attempt(api, at).run()
        await self._retire_superseded(host)
        if wait_s and self._due_for_check(api.live.state, host):
            async with locked():
                if at := self._due_for_check(await api.live.latest(), host):
                    await _Attempt(api, at).check()
            return 0.0
        return wait_s

    def _due_for_check(self, state: ClusterState, host: str) -> At[Certificate] | None:
        at, now = https.certificate_of(state, host), self._api.wall()
        return at if at and now >= https.check_at(at.record, https.settings_of(state), now) else None

    async def _retire_superseded(self, host: str) -> None:
        """Take a supplied certificate off a host's listeners, once all its hosts have one from ACME."""
        api = self._api
        for at in list(api.live.state.listeners.values()):
            listener, served = at.record, https.superseding_hosts(api.live.state, at.record)
            supplied = [
                name for name in listener.certificates if host in served and not name.startswith(SECRETS)
            ]
            hosts = {name: names_in(await _value_of(api, name)) for name in supplied}
            if superseded := {name for name in supplied if hosts[name] and hosts[name] <= served}:
                kept = tuple(name for name in listener.certificates if name not in superseded)
                label = f"retire the earlier certificate of {host}"
                await api.journal.offer(
                    put_if(
                        keys.listener(listener.id), at.revision, replace(listener, certificates=kept), label
                    )
                )

    async def _wait_s(self, host: str) -> float | None:
        """Return how long a host needs no order; None: it needs no certificate."""
        is_stored = await store.locate(self._api.journal, SECRETS + host) is not None
        state, now = await self._api.live.latest(), self._api.wall()
        if host not in https.wanted_hosts(state) or not (at := https.certificate_of(state, host)):
            return None
        if not is_stored:  # it may have arrived between the two reads
            is_stored = await store.locate(self._api.journal, SECRETS + host) is not None
        due_at = https.order_at(at.record, https.settings_of(state), now, is_stored=is_stored)
        return min(max(0.0, due_at - now), CHECK_S)


def directory_of(settings: AcmeSettings) -> str:
    """Test suites set the variable to "", so that they cannot reach a real CA by mistake."""
    return settings.directory or os.environ.get("SYNOD_ACME_DIRECTORY", LETS_ENCRYPT)


def _key(host: str) -> bytes:
    return Kind.CERTIFICATE.key(host)


def _redirect(at: At[Certificate], redirects: bool) -> Offer:
    label = f"{'start' if redirects else 'stop'} redirecting {at.record.host}"
    return put_if(_key(at.record.host), at.revision, replace(at.record, redirects=redirects), label)


def _unused(state: ClusterState, settings: AcmeSettings, now: float) -> list[tuple[At[Certificate], float]]:
    """Return the certificates that no listener names, each with the time until which it is kept.

    A route that comes back must not cost another order, nor escape a backoff or the budget.
    """
    named = {name for at in state.listeners.values() for name in at.record.certificates}
    return [
        (
            at,
            max(
                at.record.expires_at, https.retry_at(at.record, settings, now), counted_until(at.record, now)
            ),
        )
        for at in state.records(Kind.CERTIFICATE).values()
        if SECRETS + at.record.host not in named
    ]


def _erasure(at: At[Certificate]) -> Offer:
    host = at.record.host
    secrets = (store.erasure(keys.secret(SECRETS + host + end), 0) for end in ("", NEXT_KEY))
    erasures = (offer._replace(expect=()) for offer in secrets)
    return together(delete_if(_key(host), at.revision, f"forget the certificate of {host}"), *erasures)


class _Attempt:
    """Of the holder of a host's lock."""

    def __init__(self, api: Api, at: At[Certificate]) -> None:
        self._api, self._certificate, self._host = api, at.record, at.record.host
        self._settings = https.settings_of(api.live.state)

    async def run(self) -> float:
        """Return when to look again, in seconds."""
        await _in_thread(import_module, "synod.api.elbv2.acme_client")

        silent: dict[str, str] = {}
        directory = directory_of(self._settings)
        try:
            if not directory:
                raise OrderFailed("no CA is set: run `synod lb acme --directory URL`")
            account_key = await self._key_in(ACCOUNT_KEY)
            await self._save(replace(self._certificate, thumbprint=thumbprint_of(account_key)))
            silent = await self._await_balancers()
            if https.is_unanswered(self._api.live.state, self._certificate):
                cause = min(silent.values(), default="no balancer is running")
                await self._save(replace(self._certificate, cause=cause))  # the CA was not asked: no backoff
                return CHECK_S
            key = await self._key_in(SECRETS + self._host + NEXT_KEY)
            chain = await self._obtain(
                Order(replace(self._settings, directory=directory), account_key, self._host, key)
            )
            await self._store(chain, key)
        except OverBudget as refusal:
            await self._save(replace(self._certificate, deferred_at=self._api.wall(), cause=str(refusal)))
        except OrderFailed as failure:
            await self._fail(failure, silent.values())
        except VaultClosed as error:
            await self._fail(OrderFailed(f"the nodes cannot keep its key: {error}"), ())
        return 0.0

    async def check(self) -> None:
        """Ask the CA when to renew. If that fails, its earlier advice stands."""
        await _in_thread(import_module, "synod.api.elbv2.acme_client")

        api, directory, advised_at = self._api, directory_of(self._settings), self._certificate.advised_at
        info = RenewalInfo(replace(self._settings, directory=directory), self._host)
        try:
            if directory and (name := await self._present_id()):
                in_s = await _in_thread(info.renewal_in_s, name, api.wall())
                advised_at = 0.0 if in_s is None else min(api.wall() + in_s, self._certificate.expires_at)
        except OrderFailed as failure:
            api.log.warning("certificate.not_checked", host=self._host, reason=str(failure))
        await self._save(
            replace(
                self._certificate,
                checked_at=api.wall(),
                check_after_s=info.retry_after_s,
                advised_at=advised_at,
            )
        )

    async def _present_id(self) -> str:
        """Return the id of the host's certificate, if the present CA has issued it."""
        is_same_ca = self._certificate.expires_at and self._certificate.directory == self._settings.directory
        return certificate_id(await _value_of(self._api, SECRETS + self._host)) if is_same_ca else ""

    async def _await_balancers(self) -> dict[str, str]:
        """Return those that do not answer, and why. One that reports a trouble at the port is not awaited."""
        live = self._api.live
        with trio.move_on_after(BALANCERS_WAIT_S):
            while https.awaits_balancers(live.state, self._certificate):
                await live.reached(live.state.revision + 1)
        return https.silent_balancers(live.state, self._certificate)

    async def _obtain(self, order: Order) -> bytes:
        before, pause_s = self._certificate, POLL_S[0]
        is_known = before.order and before.asked and before.asked.directory == self._settings.directory
        if is_known:
            await _in_thread(order.log_in)
        url = before.order if is_known else await self._place(order)
        asked = https.as_asked(self._settings)
        await self._save(replace(self._certificate, order=url, asked=asked, failed_at=0.0))  # no backoff now
        with trio.move_on_after(ORDER_S_MAX):
            while (chain := await _in_thread(order.advance, url)) is None:
                await trio.sleep(max(pause_s, order.retry_after_s))
                pause_s = min(1.5 * pause_s, POLL_S[1])
            return chain
        raise OrderFailed(f"the CA has not finished the order in {ORDER_S_MAX:.0f} s", order.retry_after_s)

    async def _place(self, order: Order) -> str:
        """Without budget the CA is not called, and a CA that cannot be reached costs none."""
        api = self._api

        def charged(state: ClusterState) -> tuple[Offer, Certificate]:
            at = https.certificate_of(state, self._host)
            present = self._unchanged(at.record if at else None)
            payer = partial(payer_of, state, owner_of=api.teams.owner)
            if directory_of(self._settings) == LETS_ENCRYPT:
                require_share_of_domain(state, present, payer, api.wall())
            return charge(state, present, payer(self._host), api.wall())

        charged(await api.live.latest())
        await _in_thread(order.log_in)
        self._certificate = await change(api.journal, api.live, charged)
        return await _in_thread(order.place, await self._present_id())

    def _unchanged(self, present: Certificate | None) -> Certificate:
        """Return the host's present record. Raises ``Contended`` if another attempt has written it."""
        if present is None or replace(present, redirects=self._certificate.redirects) != self._certificate:
            raise Contended(f"the record of {self._host} has changed during its order")
        return present

    async def _store(self, chain: bytes, key: bytes) -> None:
        valid_from, expires_at = validity_of(chain, key, self._host)
        issued = Certificate(
            host=self._host,
            thumbprint=self._certificate.thumbprint,
            directory=self._settings.directory,
            valid_from=valid_from,
            expires_at=expires_at,
            obtained_at=self._api.wall(),
            placed=self._certificate.placed,
            first_order=self._certificate.first_order,
        )
        name = SECRETS + self._host
        await self._save(issued, {name: chain.rstrip() + b"\n" + key, name + NEXT_KEY: None})
        self._api.log.info("certificate.obtained", host=self._host)

    async def _fail(self, failure: OrderFailed, silent: Iterable[str]) -> None:
        before, cause = self._certificate, "; ".join((*sorted(silent)[:1], str(failure)))
        is_same_ca = before.asked is not None and before.asked.directory == self._settings.directory
        failed = replace(
            before,
            order=before.order if is_same_ca and not failure.ends_order else "",
            asked=https.as_asked(self._settings),
            failures=before.failures * is_same_ca + 1,
            failed_at=self._api.wall(),
            retry_after_s=failure.retry_after_s,
            cause=cause[: built_in.REASON_CHARACTERS_MAX],
        )
        await self._save(failed)
        self._api.log.warning("certificate.not_obtained", host=self._host, reason=cause)

    async def _save(self, new: Certificate, secrets: dict[str, bytes | None] | None = None) -> None:
        """Write the host's record and these secrets, unless another attempt has written since this one."""

        async def write(transaction: Transaction) -> None:
            stored = await transaction.get(_key(self._host))
            present = self._unchanged(Certificate.unpack(stored) if stored else None)
            transaction.put(_key(self._host), replace(new, redirects=present.redirects).pack())
            for name, value in (secrets or {}).items():
                await self._put_secret(transaction, name, value)

        if new != self._certificate or secrets:
            await transact(self._api.journal, write, f"order a certificate for {self._host}")
            self._certificate = new

    async def _put_secret(self, transaction: Transaction, name: str, value: bytes | None) -> None:
        """None deletes it. Only the newest value is kept."""
        wanted, now = store.Change(None), self._api.wall()
        if value is not None:
            known = await store.SECRETS.get(transaction, name) or new_secret(name, now, self._api.rng)
            version = SecretVersion(id=str(uuid.uuid4()), created_at=now)
            emptied = replace(known, versions=(), changed_at=now, deleted_at=None, goes_at=None)
            wanted = store.exchanged(known, with_version(emptied, version), version.id, value)
        await store.write(self._api.journal, transaction, keys.secret(name), wanted)

    async def _key_in(self, name: str) -> bytes:
        """Return the key in a secret, which is created if need be."""

        async def create(transaction: Transaction) -> None:
            known = await store.SECRETS.get(transaction, name)
            if known is None or known.deleted_at is not None or known.version(stage=CURRENT) is None:
                await self._put_secret(transaction, name, new_key())

        await transact(self._api.journal, create, f"create the key {name}")
        key = await _value_of(self._api, name)
        try:
            private_key(key)
        except ValueError as error:
            raise OrderFailed(f"the secret {name} must be deleted: {error}") from None
        return key


async def _value_of(api: Api, secret: str) -> bytes:
    with suppress(SecretMissing):
        if place := await store.locate(api.journal, secret):
            return await store.read(api.journal, *place) or b""
    return b""
