"""The Vault service: encrypts and decrypts secrets. The guard has already authorized each request."""

from pathlib import Path

from journal.errors import PermissionDenied, VaultClosed
from journal.limits import KEY_BYTES_MAX
from journal.rpc.codec import check_keys
from journal.rpc.pb import vault_pb2 as pb
from journal.rpc.server.edge import Edge
from journal.security.identity import Role
from journal.security.policy import Caller
from journal.security.vault import Vault


class VaultService:
    """Encrypts and decrypts secrets with the keys in ``folder``, a node's identity directory, if any."""

    def __init__(self, folder: Path | None, edge: Edge) -> None:
        self._edge = edge
        self._folder = folder
        self._vault: Vault | None = None

    async def seal(self, request: pb.SealRequest, _caller: Caller) -> pb.SealReply:
        check_keys("name", [request.name], KEY_BYTES_MAX)
        return pb.SealReply(sealed=self._load_vault().seal(request.name, request.data))

    async def open(self, request: pb.OpenRequest, _caller: Caller) -> pb.OpenReply:
        check_keys("name", [request.name], KEY_BYTES_MAX)
        return pb.OpenReply(data=self._load_vault().open(request.name, request.sealed))

    async def keys(self, request: pb.KeysRequest, caller: Caller) -> pb.KeysReply:
        vault = self._load_vault()
        if request.add or request.use:
            # Enforced regardless of --tls and --roles: whoever chooses the key can read all future secrets.
            if caller.identity is None or caller.identity.role not in (Role.NODE, Role.OPERATOR):
                why = f"{caller} may not change the sealing keys: that needs an operator's certificate"
                self._edge.audit.write("refused", caller, why=why)
                raise PermissionDenied(why)
            try:
                if request.add:
                    vault.add(request.add, request.secret)
                if request.use:
                    vault.use(request.use)
            except OSError as error:
                raise VaultClosed(f"cannot write the sealing keys in {self._folder}: {error}") from None
            self._edge.audit.write("sealing key", caller, added=request.add, used=request.use)
        return pb.KeysReply(ids=vault.key_ids)

    def _load_vault(self) -> Vault:
        if self._folder is None:
            raise VaultClosed(
                "this node has no identity directory, and so no keys to encrypt secrets:"
                " `synod init` creates it"
            )
        if self._vault is None:
            self._vault = Vault(self._folder)
        return self._vault
