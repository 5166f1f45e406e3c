"""The operations of ``synod unenforced``: which protections requests may ask for in vain."""

from cluster.kinds import Kind
from cluster.ops import near
from cluster.records.protections import Acceptance, Protection
from journal.offers import Delete, Offer, Put
from synod.api.auth.policy.needs import Need
from synod.commands.session import Json, Misused, Session


async def list_unenforced(session: Session) -> Json:
    """Return the ``protections`` that Synod cannot give, and whether each is accepted."""
    await session.permissions.require("ecs:ListAccountSettings")
    accepted = (await session.feed()).state.records(Kind.ACCEPTANCE)
    return {
        "protections": [{"name": it.value, "accepted": it in accepted, "why": it.why} for it in Protection]
    }


async def put_unenforced(session: Session, *, names: tuple[str, ...] = (), accepted: bool = False) -> Json:
    """Accept protections as unenforced, or refuse them again. Returns their rows."""
    await session.permissions.require_all([Need("*")])
    await session.feed()
    known = [protection.value for protection in Protection]
    for name in names:
        if name not in known:
            raise Misused(f"no protection {name[:60]!r}{near(name, known)}", "See `synod unenforced list`.")
    record = Acceptance(accepted_at=session.wall()).pack()
    keys = map(Kind.ACCEPTANCE.key, dict.fromkeys(names))
    if mutations := tuple(Put(key, record) if accepted else Delete(key) for key in keys):
        await (await session.context()).commit(lambda _: Offer(mutations, label="synod unenforced"))
    return {
        "protections": [
            row for row in (await list_unenforced(session))["protections"] if row["name"] in names
        ]
    }
