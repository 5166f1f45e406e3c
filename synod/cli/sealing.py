"""``synod secret rotate-key``: replaces the key that encrypts secrets."""

import click

from synod.cli.common import Target, target_options, with_journal
from synod.cli.failures import DONE, FAILED, unavailable
from synod.cli.options import examples, option
from synod.cli.output import emit, emit_json, next_table, progress, table, warn
from synod.cli.values import to_text
lazy from journal.client import Journal
lazy from journal.errors import Unavailable
lazy from journal.rpc.pb.vault_pb2 import KeysRequest
lazy from journal.security.access import Access
lazy from journal.security.credentials import Tls
lazy from synod.admin.recovery import stored_contents
lazy from synod.admin.sealing import node_keys, rotate, values_by_key
lazy from synod.cli.identities import credentials_of

UNREADABLE_SHOWN_MAX = 10


@click.command(
    "rotate-key",
    epilog=examples(
        "synod secret rotate-key",
        "synod secret rotate-key --status      which key each node uses, and each value needs",
    ),
)
@target_options
@option("--status", is_flag=True, help="Change nothing; exit code 1 unless one key encrypts everything.")
def rotate_key(target: Target, status: bool) -> int:
    """Rotate the encryption key, and re-encrypt all secrets.

    That includes parameters, access keys, roles and webhooks. Values do not change, and nothing restarts.
    Every node must be up. If it is interrupted, everything can still be decrypted: run it again.
    """
    access = Access(credentials_of(target), Tls.REQUIRE)  # a key never travels in plaintext
    if status:
        return with_journal(target, lambda journal: _status(journal, access, target.as_json), forever=True)
    try:
        with progress("rotating the encryption key", quiet=target.as_json) as tell:
            done = with_journal(target, lambda journal: rotate(journal, access, tell), forever=True)
    except Unavailable as error:
        hint = (
            "Every secret can still be decrypted. Run it again when all members are up, or remove lost ones."
        )
        raise unavailable(str(error), hint) from None
    unreadable = [to_text(key) for key in done.unreadable]
    emit(
        target.as_json,
        done._asdict() | {"unreadable": unreadable},
        f"key {done.key} is in use on every node ({', '.join(map(str, done.nodes))});"
        f" values encrypted with it and verified: {done.values}",
        "New backups carry it, encrypted to the recovery key."
        if with_journal(target, stored_contents)
        else "Older copies of the keys cannot restore new backups. Run `synod recovery-key`, so that backups"
        " carry the keys.",
        f"The old key can still decrypt earlier history, until `synod compact {done.revision}`.",
    )
    if unreadable:
        shown = ", ".join(unreadable[:UNREADABLE_SHOWN_MAX])
        warn(f"no node can decrypt {len(unreadable)} more values, which are unchanged: {shown}")
    return FAILED if unreadable else DONE


async def _status(journal: Journal, access: Access, as_json: bool) -> int:
    nodes, values = await node_keys(journal, access, KeysRequest()), await values_by_key(journal)
    in_use = values.keys() | {each.ids[-1] for each in nodes if each.ids}
    is_done = len(in_use) == 1 and not any(each.error for each in nodes)
    if as_json:
        emit_json({"done": is_done, "nodes": [each._asdict() for each in nodes], "values": values})
        return DONE if is_done else FAILED
    rows = [
        (each.node, "-", each.error)
        if each.error
        else (each.node, each.ids[-1], " ".join(f"lacks {key}" for key in sorted(in_use - set(each.ids))))
        for each in nodes
    ]
    table(("node", "encrypts with", "error"), rows)
    next_table(("key", "values"), sorted(values.items()), right=("values",))
    return DONE if is_done else FAILED
