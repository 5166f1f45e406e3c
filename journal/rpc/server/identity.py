"""The Identity service: joining with a token, certificate renewal and CA rotation.

The rules are in ``journal.security``; this module reads the journal, submits offers and builds responses.
"""

import hashlib
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from random import SystemRandom

from journal.errors import (
    ChangeRefused,
    InvalidRequest,
    JournalError,
    NotLeader,
    PermissionDenied,
    Unavailable,
    VaultClosed,
)
from journal.model.clocks import Bounds, is_future, skew_text
from journal.offers import Mutation, Offer, Put, Rejected, Verdict, pack_batch, pack_offer, prefix_range
from journal.rpc import methods
from journal.rpc.methods import Method
from journal.rpc.pb import identity_pb2 as pb
from journal.rpc.pb import journal_pb2
from journal.rpc.server.dispatch import Handler
from journal.rpc.server.edge import Edge
from journal.security.authority import Authority, new_serial
from journal.security.identity import Identity, IdentityInvalid, Role, identity, is_node
from journal.security.lifetime import serial_time
from journal.security.policy import Caller
from journal.security.records import (
    AUTHORITIES,
    ISSUED,
    REVOKED,
    Authorities,
    Issued,
    Token,
    is_revoked,
    issued_key,
    pack_revoked,
    read_authorities,
    read_issued,
    read_token,
    revoked_below,
    revoked_key,
    token_key,
)
from journal.security.recovery import ENVELOPES, newest_contents
from journal.security.registrar import Registrar, fingerprint_of, hosts_for
from journal.security.rotation import following, waits_for
from journal.security.tokens import digest_of

_PAGE_KEYS = 1_000
_PAGE_BYTES = 1024 * 1024

IN_BACKUPS = "the leader to encrypt the new CA to the recovery key"
AWAITED_MANY, AWAITED_PAUSE_S = 20, 2.0


class IdentityService:
    """Issues certificates with the CA keys on this node's disk."""

    def __init__(self, edge: Edge, registrar: Registrar | None) -> None:
        """``registrar`` is None if the node itself has no identity."""
        self._edge = edge
        self._node = edge.node
        self._optional_registrar = registrar
        self._next_advance_at = 0.0
        self._noted_serials: set[int] = set()
        if registrar is not None:
            edge.note_certificate = self._note_application

    @property
    def _registrar(self) -> Registrar:
        if self._optional_registrar is None:
            raise ChangeRefused("this node has no identity, so it cannot issue one: docs/guides/security.md")
        return self._optional_registrar

    @property
    def handlers(self) -> dict[Method, Handler]:
        return {
            methods.TRUSTED: self.trusted,
            methods.JOIN: self.join,
            methods.RENEW: self.renew,
            methods.ROTATE: self.rotate,
        }

    async def trusted(self, request: pb.TrustedRequest, caller: Caller) -> pb.TrustedReply:
        who = caller.identity
        if who is None:  # the caller is about to join, and there may be no quorum yet
            return pb.TrustedReply(trusted=self._registrar.trusted(self._authorities()))
        if request.certificate:
            self._registrar.read(request.certificate, caller.serial)
            self._queue_for_recording(request.certificate)
        # The caller stops trusting any CA missing from this response, so it must not be a stale read.
        await self._edge.barrier(journal_pb2.CONSISTENCY_LINEARIZABLE, 0)
        await self._advance_rotation()
        authorities = self._authorities()
        reply = pb.TrustedReply(
            trusted=self._registrar.trusted(authorities),
            renew=self._must_renew(who, caller.serial, authorities),
        )
        if who.role is Role.NODE and authorities.is_rotating:
            reply.authorities.extend(self._registrar.node_keys()[0])
        if any(is_node(who, member.node) for member in self._node.newest_members):
            with suppress(VaultClosed):  # certificates must be renewed all the same
                reply.sealing = self._registrar.node_keys()[1]
        return reply

    def _note_application(self, caller: Caller, certificate: bytes) -> None:
        """Queue an application's certificate if the journal lacks it. etcd's clients never call Trusted."""
        if caller.identity is None or not caller.grant or caller.serial in self._noted_serials:
            return
        with suppress(JournalError):  # its next connection tries again
            self._node.check_readable()
            value = self._read(issued_key(caller.identity.short))
            if value is None or read_issued(value).serial < caller.serial:
                self._queue_for_recording(certificate)
                self._noted_serials.add(caller.serial)

    def _queue_for_recording(self, certificate: bytes) -> None:
        """Queue a certificate to be recorded in the journal once there is a leader."""
        try:
            self._registrar.keyring.note_issued(certificate)
        except OSError as error:
            raise Unavailable(f"the certificate cannot be stored: {error}") from None

    def _must_renew(self, who: Identity, serial: int, authorities: Authorities) -> bool:
        """Return whether the caller must renew: its certificate is from an old CA or not in the journal."""
        is_node = who.role is Role.NODE
        # A revocation covers an unrecorded certificate only if its serial is from the past.
        is_revocable = not is_future(serial_time(serial), self._node.journal_clock.bounds().latest)
        if is_node and is_revocable and not authorities.is_rotating:
            return False  # the journal knows its members anyway
        value = self._read(issued_key(who.short))
        if value is None:
            return True
        issued = read_issued(value)
        if not authorities.is_rotating:
            return issued.serial < serial
        signer = fingerprint_of(authorities.trusted[-1 if is_node else authorities.signs].encode())
        return issued.serial != serial or issued.authority != signer

    # -- joining ----------------------------------------------------------------------------

    async def join(self, request: pb.JoinRequest, caller: Caller) -> pb.Granted:
        try:
            return await self._join(request, caller)
        except (PermissionDenied, InvalidRequest) as refusal:
            self._edge.audit.write("refused", caller, what="join", why=str(refusal))
            raise

    async def _join(self, request: pb.JoinRequest, caller: Caller) -> pb.Granted:
        if not caller.is_tls:
            raise PermissionDenied("joining requires TLS")
        digest, key_digest = digest_of(request.secret), hashlib.sha256(request.public_key).hexdigest()
        local_token = self._registrar.keyring.token(digest)
        if local_token is not None:  # created by `synod init`; there may be no quorum yet
            self._check(local_token, key_digest)
            who = self._identity_for(local_token.name, local_token)
            self._check_not_revoked(who, local_token)
            certificate, issued = self._grant(who, request.public_key, local_token, caller, above=0)
            if who.role is not Role.NODE:  # the journal knows its members anyway
                self._queue_for_recording(certificate)
            self._registrar.keyring.keep_token(digest, local_token._replace(used_by=key_digest))
            return self._granted("joined", caller, who, certificate, issued)
        await self._edge.barrier(journal_pb2.CONSISTENCY_LINEARIZABLE, 0)
        record = self._node.space.get(token_key(digest), None)
        if record is None:
            raise InvalidRequest(
                "secret", "matches no known join token; create one with `synod token create`"
            )
        token = read_token(record.value)
        self._check(token, key_digest)
        who = self._identity_for(token.name or request.name or os.urandom(4).hex(), token)
        self._check_not_revoked(who, token)
        prior = self._node.space.get(issued_key(who.short), None)
        # A balancer's records are stored under its name, so it may reuse that after a restore. An agent's
        # name grants access to its tasks' secrets, so the token must specify it.
        is_free = prior is None or (who.role is Role.BALANCER and read_issued(prior.value).before_restore)
        if not is_free and not token.name:
            raise PermissionDenied(
                f"{who.short} exists already. To reuse that identity, the token must name it: `synod token"
                f" create {who.role} --name {who.name}`"
            )
        certificate, issued = self._grant(who, request.public_key, token, caller, self._highest_serial(who))
        await self._offer(
            f"{who.short} joins",
            Put(token_key(digest), token._replace(name=who.name, used_by=key_digest).pack()),
            self._record_issued(who, issued),
            expect=(
                (token_key(digest), record.mod),
                self._unchanged(revoked_key(who.short)),
                self._unchanged(issued_key(who.short)),
            ),
        )
        return self._granted("joined", caller, who, certificate, issued)

    def _check(self, token: Token, key_digest: str) -> None:
        if why := token.why_not(key_digest, self._now().latest):
            raise PermissionDenied(f"{why}. Create another with `synod token create {token.role}`")

    def _check_not_revoked(self, who: Identity, token: Token) -> None:
        """Reject a reused join token if its identity was revoked; otherwise it may follow a lost response."""
        below = revoked_below(self._read(revoked_key(who.short)))
        issued = self._read(issued_key(who.short))
        if token.used_by and below > (read_issued(issued).serial if issued else 0):
            raise PermissionDenied(f"{who.short} was revoked: it needs a new join token")

    def _identity_for(self, name: str, token: Token) -> Identity:
        if token.grant and not token.name:  # its leases follow from its name
            raise PermissionDenied("an application's token must name it")
        try:
            return identity(self._node.config.cluster, token.role, name, token.grant)
        except IdentityInvalid as error:
            raise InvalidRequest("name", str(error)) from None

    def _grant(
        self, who: Identity, public_key: bytes, token: Token, caller: Caller, above: int
    ) -> tuple[bytes, Issued]:
        """Issue a joining caller's certificate, valid for its token's hosts and its source address."""
        address = caller.address.rpartition(":")[0].strip("[]")
        hosts = hosts_for(who, token.hosts, address)
        return self._registrar.grant(who, public_key, hosts, self._authorities(), above, self._now())

    # -- renewing -----------------------------------------------------------------------------

    async def renew(self, request: pb.RenewRequest, caller: Caller) -> pb.Granted:
        who = caller.identity
        if who is None or not caller.is_tls:
            raise PermissionDenied("renewing a certificate requires connecting with it")
        if who.cluster != self._node.config.cluster:
            raise PermissionDenied(f"{who} belongs to another cluster")
        hosts, authority = self._registrar.read(request.certificate, caller.serial)
        if is_revoked(self._read, who, caller.serial):
            raise PermissionDenied(f"the certificate of {who.short} was revoked")
        above = max(self._highest_serial(who), caller.serial)
        certificate, issued = self._registrar.grant(
            who, request.public_key, hosts, self._authorities(), above, self._now()
        )
        # The response may be lost, so record the CA of the presented certificate, not that of the new one.
        noted = issued._replace(authority=authority)
        await self._offer(
            f"{who.short} renews",
            self._record_issued(who, noted),
            expect=(self._unchanged(revoked_key(who.short)),),  # or a concurrent revocation would miss it
        )
        await self._advance_rotation()
        return self._granted("renewed", caller, who, certificate, issued)

    def _record_issued(self, who: Identity, issued: Issued) -> Put:
        """Return the mutation that records an identity's new certificate."""
        if value := self._read(issued_key(who.short)):
            previous = read_issued(value)
            issued = issued.with_leases_of(previous, who)._replace(earlier_expires_s=previous.all_expire_s)
        return Put(issued_key(who.short), issued.pack())

    def _granted(
        self, event: str, caller: Caller, who: Identity, certificate: bytes, issued: Issued
    ) -> pb.Granted:
        self._edge.audit.write(
            event, caller._replace(identity=who), serial=str(issued.serial), expires=issued.expires_s
        )
        reply = pb.Granted(certificate=certificate, trusted=self._registrar.trusted(self._authorities()))
        if who.role is Role.NODE:
            authorities, sealing = self._registrar.node_keys()
            reply.keys.CopyFrom(pb.NodeKeys(authorities=authorities, sealing=sealing))
        return reply

    # -- CA rotation ------------------------------------------------------------------------------

    async def rotate(self, request: pb.RotateRequest, caller: Caller) -> pb.RotateReply:
        own = self._node.config.node
        if not any(member.voter and member.node == own for member in self._node.newest_members):
            # Nodes fetch a new CA key only from voters, so a voter must generate it.
            raise NotLeader(*self._node.leader_endpoint)
        await self._edge.barrier(journal_pb2.CONSISTENCY_LINEARIZABLE, 0)
        authorities = self._authorities()
        if request.step == pb.RotateRequest.STEP_BEGIN and self._may_begin(authorities):
            await self._begin_rotation(authorities, caller)
        elif request.step == pb.RotateRequest.STEP_FINISH and authorities.is_rotating:
            await self._finish_rotation(authorities)
        await self._take_rotation_steps()
        authorities = self._authorities()
        return pb.RotateReply(
            trusted=[fingerprint_of(pem) for pem in self._registrar.trusted(authorities)],
            signs=bool(authorities.signs),
            waits_for=self._waits_for(authorities),
        )

    def _may_begin(self, authorities: Authorities) -> bool:
        """Return whether no rotation is in progress, or only one whose new key may be lost with its node."""
        if not authorities.is_rotating:
            return True
        newest = fingerprint_of(authorities.trusted[-1].encode())
        return not authorities.signs and newest not in self._registrar.keyring.authorities()

    async def _begin_rotation(self, authorities: Authorities, caller: Caller) -> None:
        """Create a new CA. Its key is on this node's disk before the journal refers to it."""
        old = self._registrar.signer(Role.OPERATOR, authorities)
        new = Authority.new(self._node.config.cluster, before=old, now=self._now().latest)
        self._registrar.keyring.add_authorities([new.pack()])
        both = Authorities((old.pem.decode(), new.pem.decode()))
        await self._put_authorities(both, f"{caller} rotates the authority")
        self._edge.audit.write("rotation", caller, authority=new.fingerprint)

    async def _finish_rotation(self, authorities: Authorities) -> None:
        """Force a CA rotation to finish, by revoking the identities that have not renewed."""
        late = self._waits_for(authorities)
        if not authorities.signs:
            raise ChangeRefused(f"the new CA cannot issue certificates yet: waiting for {', '.join(late)}")
        below = new_serial(self._now().latest)
        for start in range(0, len(late), _PAGE_KEYS):
            revoked = [
                Put(revoked_key(who), pack_revoked(max(below, self._highest_serial_of(who) + 1)))
                for who in late[start : start + _PAGE_KEYS]
            ]
            await self._offer("not renewed in time", *revoked)

    async def _advance_rotation(self) -> None:
        """On the leader, advance a rotation in progress, as a side effect of serving a call."""
        if self._leads and time.monotonic() >= self._next_advance_at:
            await self._take_rotation_steps()

    async def _take_rotation_steps(self) -> None:
        """Advance a rotation through every step that no longer waits for any identity."""
        while (authorities := self._authorities()).is_rotating:
            if awaited := self._waits_for(authorities):
                if len(awaited) > AWAITED_MANY:  # each will call, and listing them reads all identities
                    self._next_advance_at = time.monotonic() + AWAITED_PAUSE_S
                return
            try:
                await self._put_authorities(following(authorities), "the next step of the rotation")
            except NotLeader, Unavailable:  # another call or node will do it; serve this caller anyway
                return

    async def _put_authorities(self, authorities: Authorities, label: str) -> None:
        await self._offer(label, Put(AUTHORITIES, authorities.pack()), expect=(self._unchanged(AUTHORITIES),))
        # A lagging follower gets the verdict before it applies the offer, and would report the previous step.
        await self._edge.barrier(journal_pb2.CONSISTENCY_LINEARIZABLE, 0)

    def _waits_for(self, authorities: Authorities) -> list[str]:
        if not authorities.is_rotating:
            return []
        newest = fingerprint_of(authorities.trusted[-1].encode())
        in_backups = newest_contents(self._read(ENVELOPES))
        if not authorities.signs and in_backups is not None and newest not in in_backups.authorities:
            return [IN_BACKUPS]
        return waits_for(
            authorities,
            newest,
            [member.node for member in self._node.newest_members],
            {who: read_issued(value) for who, value in self._all(ISSUED)},
            {who: revoked_below(value) for who, value in self._all(REVOKED)},
            self._node.journal_clock.bounds().earliest,
        )

    # -- the journal --------------------------------------------------------------------------------

    def _now(self) -> Bounds:
        """Return the journal's time. Raises ``Unavailable`` if it is too uncertain to date a certificate."""
        now = self._node.journal_clock.bounds()
        if now.latest - now.earliest > self._registrar.life.total_seconds():
            skew = skew_text(now.latest - now.earliest)
            raise Unavailable(f"one node's clock is {skew} another's, and no majority shows which is right")
        return now

    @property
    def _leads(self) -> bool:
        return self._node.leader_endpoint[0] == self._node.config.node

    def _authorities(self) -> Authorities:
        return self._registrar.in_force(read_authorities(self._read(AUTHORITIES)))

    def _unchanged(self, key: bytes) -> tuple[bytes, int]:
        """Return the precondition that a key is still unchanged."""
        record = self._node.space.get(key, None)
        return key, 0 if record is None else record.mod

    def _highest_serial(self, who: Identity) -> int:
        """Return the highest serial that a new certificate must be above."""
        return self._highest_serial_of(who.short)

    def _highest_serial_of(self, who: str) -> int:
        issued = self._read(issued_key(who))
        return max(revoked_below(self._read(revoked_key(who))), read_issued(issued).serial if issued else 0)

    def _read(self, key: bytes) -> bytes | None:
        record = self._node.space.get(key, None)
        return None if record is None else record.value

    def _all(self, prefix: bytes) -> list[tuple[str, bytes]]:
        """Return all values under a prefix, each with its key minus the prefix."""
        entries: list[tuple[str, bytes]] = []
        start: bytes | None
        start, end = prefix_range(prefix)
        while start is not None:
            page, start = self._node.space.page(start, end, None, _PAGE_KEYS, _PAGE_BYTES)
            entries += [(key.removeprefix(prefix).decode(), record.value) for key, record in page]
        return entries

    async def _offer(
        self, label: str, *mutations: Mutation, expect: Sequence[tuple[bytes, int]] = ()
    ) -> None:
        """Commit the mutations. Raises ``NotLeader``, or ``Unavailable`` on a conflicting update."""
        own = Identity(self._node.config.cluster, Role.NODE, str(self._node.config.node))
        offer = pack_offer(0, Offer(mutations=mutations, expect=tuple(expect), label=label))
        data = pack_batch(own.new_client(SystemRandom()), 0, self._node.space.revision, [offer])
        verdicts: list[Verdict] = await self._edge.answer(
            lambda reply: self._node.submit(data, reply, Caller(own), forward=True)
        )
        if isinstance(verdicts[0], Rejected):
            raise Unavailable(f"a concurrent change came first: {verdicts[0]}")
