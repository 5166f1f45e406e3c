"""``synod copy-etcd``: moving etcd's keys and leases into the journal, and back."""

import os
from contextlib import closing
from pathlib import Path

import click
import msgpack

from journal.errors import JournalError
from journal.offers import Delete, Offer, Put
from journal.once import cluster_metadata
from journal.rpc.client.etcd import EtcdClient, EtcdFailed, etcd_channel, node_channel
from synod.admin import etcd_copy
from synod.admin.etcd_leases import CopyDiffers, LeaseKeeper, SharedLeases
from synod.cli.common import Target, once, read_input, target_options
from synod.cli.failures import CommandFailed, misuse, rejected, unavailable
from synod.cli.options import FILE, examples, key_bytes, option, parse_address
from synod.cli.output import emit, progress, warn

MARKS = b"synod/etcd/copied/"
"""For each cluster of etcd, side and prefix: its ``etcd_copy.State`` at the last copy. The destination's is
empty during a copy, and after one that was interrupted. With ``leases`` for a side: ``SharedLeases``; with
``unfinished``: ``Unfinished``."""
DISTURBED = b"0 -1"
"""The ``State`` of a destination that a client wrote to during a copy. Not even an empty range matches it."""
PASSWORD_VARIABLE = "ETCDCTL_PASSWORD"
PREFIX_BYTES_MAX = 1_024
VERSIONS = ("3.4", "3.5", "3.6", "3.7")
"""The releases of etcd whose replies the checks understand. They do differ (``EtcdClient.records``)."""


@click.command(
    "copy-etcd",
    epilog=examples(
        "synod copy-etcd 10.0.0.5:2379                      all keys and leases",
        "synod copy-etcd https://10.0.0.5:2379 --cacert ca.crt --cert me.crt --key me.key",
        "synod copy-etcd 10.0.0.5:2379 --back               from Synod to etcd",
    ),
)
@target_options
@click.argument("urls")
@option("--prefix", default="", help="Copy only the keys with this prefix, and their leases.")
@option("--back", is_flag=True, help="Copy from Synod to etcd.")
@option("--replace", is_flag=True, help="Copy even if that overwrites or deletes what clients have written.")
@option("--cacert", type=FILE, help="The CA of etcd's certificate.  [default: the system's]")
@option("--cert", type=FILE, help="A client certificate for etcd.")
@option("--key", type=FILE, help="The key of that certificate.")
@option("--user", help=f"A user of etcd. Its password is read from {PASSWORD_VARIABLE}.")
def copy_etcd(
    target: Target,
    urls: str,
    prefix: str,
    back: bool,
    replace: bool,
    cacert: Path | None,
    cert: Path | None,
    key: Path | None,
    user: str | None,
) -> None:
    """Copy the keys and leases of a running etcd, and verify the copy.

    URLS are etcd's client addresses, separated by commas. A repeated copy writes only the differences, and
    deletes the keys that are gone. See docs/guides/from-etcd.md.
    """
    if len(key_bytes(prefix)) > PREFIX_BYTES_MAX:
        raise misuse(f"--prefix is longer than {PREFIX_BYTES_MAX} bytes")
    login = _login(user)
    channels = [etcd_channel(*_member(url, cacert, cert, key)) for url in urls.split(",")]
    access, metadata = target.access(), cluster_metadata(target.cluster)
    nodes = [node_channel(endpoint, access) for endpoint in target.endpoints]
    with (
        closing(EtcdClient("etcd", channels, target.timeout_s, login=login)) as etcd,
        closing(EtcdClient("Synod", nodes, target.timeout_s, metadata=metadata)) as synod,
    ):
        source, destination = (synod, etcd) if back else (etcd, synod)
        try:
            copied = _copy(target, source, destination, key_bytes(prefix), replace=replace)
        except EtcdFailed as error:
            if error.is_temporary:
                raise unavailable(
                    str(error), "Check the address and the certificates, and run it again."
                ) from None
            hint = "Run it again: it goes on where it stopped." if "compacted" in error.reason else ""
            raise CommandFailed(str(error), hint=hint) from None
    facts = copied._asdict()
    del facts["destination"], facts["shared"]
    emit(
        target.as_json,
        facts,
        f"verified {source.name}'s revision {copied.revision} (keys: {copied.keys:,};"
        f" leases: {copied.leases:,}; written: {copied.written:,}; deleted: {copied.deleted:,})",
    )
    if not copied.is_current:
        warn(f"{source.name} has changed since. Before you switch, stop its clients and run this again.")


def _check_version(etcd: EtcdClient) -> None:
    try:
        version = etcd.version()
    except EtcdFailed as error:
        if not error.is_denied:
            raise
        hint = "Some releases tell it only to a --user with the role root."
        raise CommandFailed(f"etcd's version cannot be read: {error.reason}", hint=hint) from None
    if ".".join(version.split(".")[:2]) not in VERSIONS:
        raise CommandFailed(
            f"etcd has version {version[:40]!r}, but a copy needs {VERSIONS[0]} to {VERSIONS[-1]}",
            hint="Nothing was copied.",
        )


def _copy(
    target: Target, source: EtcdClient, destination: EtcdClient, prefix: bytes, *, replace: bool
) -> etcd_copy.Copied:
    """Copy, unless that would destroy what the destination's own clients have written."""
    clusters = {side.name: etcd_copy.header_of(side, prefix).cluster_id for side in (destination, source)}
    if len(set(clusters.values())) == 1:
        raise misuse("URLS are addresses of this Synod cluster, not of etcd")
    _check_version(source if source.name == "etcd" else destination)
    journal = once(target)
    marks = source_mark, mark, leases_mark, unfinished_mark = [
        b"%b%016x/%b/%b" % (MARKS, clusters["etcd"], side.encode(), prefix)
        for side in (source.name, destination.name, "leases", "unfinished")
    ]

    def note(*mutations: Put | Delete) -> None:
        if not isinstance(verdict := journal.offer(Offer(mutations, label="copy-etcd")), int):
            raise verdict if isinstance(verdict, JournalError) else rejected(f"{mark!r}: {verdict}")

    def store(shared: SharedLeases) -> None:
        note(Put(leases_mark, msgpack.packb(shared)))

    def announce(unfinished: etcd_copy.Unfinished) -> None:
        mutations: list[Put | Delete] = [Put(mark, b""), Put(unfinished_mark, msgpack.packb(unfinished))]
        if is_source_unfinished:  # this copy replaces that one
            mutations.append(Delete(source_mark))
        note(*mutations)

    source_record, record, leases_record, unfinished_record = journal.get_many(marks).records
    shared = SharedLeases(*msgpack.unpackb(leases_record.value) if leases_record else ())
    leases = LeaseKeeper(source, destination, shared, store)
    began = etcd_copy.header_of(destination, prefix).revision  # first, or a write during the checks is missed
    is_source_unfinished = source_record is not None and not source_record.value
    if not replace and is_source_unfinished:
        raise rejected(f"the last copy to {source.name} did not finish", "Repeat that, or give --replace.")
    copied_revision = int(source_record.value.split()[0]) if source_record and source_record.value else 0
    missing: dict[int, bytes] = {}
    if not replace and record is not None and not record.value:
        last = etcd_copy.Unfinished(*msgpack.unpackb(unfinished_record.value) if unfinished_record else ())
        if not etcd_copy.has_only(destination, prefix, last, shared):
            raise rejected(
                f"{destination.name} has been written to, or compacted, since the last copy was interrupted",
                "With --replace, the copy overwrites or deletes every key that differs.",
            )
    elif not replace:
        earlier = etcd_copy.State(*map(int, record.value.split())) if record else etcd_copy.State(0, 0)
        if not etcd_copy.is_unchanged(destination, prefix, earlier):
            what = "has been written to since the last copy" if record else "has keys, but no earlier copy"
            raise rejected(
                f"{destination.name} {what} with this --prefix",
                "Check --prefix. With --replace, the copy overwrites or deletes every key that differs.",
            )
        if record:
            missing = etcd_copy.missing_keys(source, destination, prefix, copied_revision, earlier)
    if record and not replace and (what := leases.conflict(missing)):
        raise rejected(
            f"since the last copy, {what}",
            f"With --replace, the copy undoes that. This is safe if no program uses {destination.name} yet.",
        )
    with progress(f"copying from {source.name} to {destination.name}", quiet=target.as_json) as tell:
        try:
            copied = etcd_copy.copy(source, destination, prefix, began, leases, announce, tell)
        except CopyDiffers as error:
            note(Put(mark, DISTURBED), Delete(unfinished_mark))
            hint = f"Only --replace goes on now. It undoes what clients have done at {destination.name}."
            raise CommandFailed(str(error), hint=hint) from None
        except KeyboardInterrupt:
            warn("The copy is incomplete. Run the command again to finish it.")
            raise
    source_state = copied.revision, copied.destination.unleased_keys
    note(
        Put(mark, b"%d %d" % copied.destination),
        Put(source_mark, b"%d %d" % source_state),
        Put(leases_mark, msgpack.packb(copied.shared)),
        Delete(unfinished_mark),
    )
    return copied


def _login(user: str | None) -> tuple[bytes, bytes] | None:
    if user is None:
        return None
    if PASSWORD_VARIABLE not in os.environ:
        raise misuse(f"--user needs a password in {PASSWORD_VARIABLE}")
    return os.fsencode(user), os.fsencode(os.environ[PASSWORD_VARIABLE])


def _member(
    url: str, cacert: Path | None, cert: Path | None, key: Path | None
) -> tuple[str, list[bytes | None] | None]:
    """Return the arguments of ``etcd_channel``."""
    scheme, _, address = url.strip().rpartition("://")
    if scheme.lower() not in ("", "http", "https"):
        raise misuse(f"{url!r} must begin with http:// or https://, or be a host:port")
    if (cert is None) != (key is None):
        raise misuse("--cert and --key go together")
    if scheme.lower() == "http" and (cacert or cert):
        raise misuse(f"{url!r} is plaintext, but a certificate was given: use https://")
    try:
        address = parse_address(address.rstrip("/"))
    except click.BadParameter as error:
        raise misuse(f"URLS: {error.message}") from None
    has_tls = scheme.lower() == "https" or cacert or cert
    return address, [*map(_pem, (cacert, key, cert))] if has_tls else None


def _pem(file: Path | None) -> bytes | None:
    if file is None:
        return None
    content, name = read_input(str(file))
    if b"-----BEGIN " not in content:
        raise misuse(f"{name} is not a PEM file")
    return content[content.index(b"-----BEGIN ") :]
