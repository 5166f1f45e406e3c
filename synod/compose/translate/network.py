"""A service's ports, and the names by which the others find it. PURE."""

import re
from collections.abc import Set
from dataclasses import replace

from cluster.records.container_options import port_key
from cluster.syntax.networks import INTERNAL_LABEL, NAMES_MAX, NETWORKS_LABEL, NETWORKS_MAX, networks_label
from synod.compose.translate.draft import NEEDS_CONTAINER, Draft, Drafts
from synod.compose.translate.section import Section
from synod.files.shape import said

_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,252}")
_PUBLISHED = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_PORT_NAME = re.compile(r"[a-z0-9_][a-z0-9_-]{0,63}")
"""What ECS allows. In Compose it is any text, which only documents the port."""
_EVERYWHERE = ("0.0.0.0", "::")


def host_of(draft: Draft, drafts: Drafts) -> Draft:
    """Return the service whose network a service has: mostly, itself."""
    seen = [draft.name]
    while (mode := draft.given.text("network_mode")).startswith("service:"):
        draft = drafts.named_by(draft.given, "network_mode", mode.removeprefix("service:"))
        if draft.name in seen:
            raise draft.given.refuse("network_mode", f"a cycle: {' -> '.join([*seen, draft.name])}")
        seen.append(draft.name)
    return draft


def describe(draft: Draft) -> None:
    given = draft.given
    mode = given.text("network_mode")
    if mode in ("host", "none"):
        draft.of_task["networkMode"] = mode
    elif mode not in ("", "bridge", "default") and not mode.startswith("service:"):
        raise given.refuse("network_mode", f"expected bridge, host, none or service:NAME, got {said(mode)}")
    hosts = [re.split("[=:]", each, maxsplit=1) for each in given.texts("extra_hosts")]
    if wrong := next((parts for parts in hosts if len(parts) < 2), None):
        raise given.refuse("extra_hosts", f"expected name=address, got {said(wrong[0])}")
    draft.set(
        hostname=given.text("hostname"),
        dnsServers=given.texts("dns"),
        dnsSearchDomains=given.texts("dns_search"),
        extraHosts=[{"hostname": name, "ipAddress": address.strip("[]")} for name, address in hosts],
    )
    draft.set_option(given, "domainname", domainname=given.text("domainname"))
    draft.set_option(given, "dns_opt", dns_options=tuple(given.texts("dns_opt")))
    if mode not in ("host", "none") and not mode.startswith("service:"):
        _ports(draft)
    elif given.get("ports") and mode.startswith("service:"):
        raise given.refuse("ports", f"publish them in {said(mode)}, whose network it has")
    elif given.get("ports"):
        given.note("ports", f"ignored, as in Compose: network_mode {mode} publishes nothing")


def _ports(draft: Draft) -> None:
    addresses: dict[tuple[int, int, str], list[str]] = {}
    named: dict[str, tuple[int, int, str]] = {}
    for each in draft.given.parts("ports"):
        published = _PUBLISHED.fullmatch(each.text("published") or "0")
        if published is None:
            raise each.refuse("published", f"expected a port or a range, got {said(each.text('published'))}")
        if published[2] not in (None, published[1]):
            each.note("published", f"only port {published[1]} of the range is used")
        if (target := each.integer("target", 1)) is None:
            raise each.refuse("target", "missing")
        port = (int(published[1]), target, each.choice("protocol", ("tcp", "udp")) or "tcp")
        addresses.setdefault(port, []).append(each.text("host_ip").strip("[]"))
        if _PORT_NAME.fullmatch(name := each.text("name")):
            named.setdefault(name, port)  # by which Service Connect refers to it
        if port[0] and (draft.replicas or 0) > 1:
            each.note("", f"a machine has one port {port[0]}, so each replica needs its own machine")
    names = {port: {"name": name} for name, port in named.items()}
    draft.set(
        portMappings=[
            {"containerPort": c, "hostPort": h, "protocol": p, **names.get((h, c, p), {})}
            for h, c, p in addresses
        ]
    )
    bound = {port_key(*port): tuple(dict.fromkeys(it)) for port, it in addresses.items() if all(it)}
    if not draft.is_process:
        draft.set_option(draft.given, "ports", host_addresses=bound)
    elif any(address not in _EVERYWHERE for each in bound.values() for address in each):
        raise draft.given.refuse("ports", f"a host address is {NEEDS_CONTAINER}")


def note_shared_ports(drafts: Drafts) -> None:
    """Compose could not start the second of two services that publish one port."""
    first: dict[tuple[int, str], str] = {}
    for draft in drafts.values():
        ports = [(it["hostPort"], it["protocol"]) for it in draft.container.get("portMappings", ())]
        for port in (it for it in ports if it[0]):
            if (other := first.setdefault(port, draft.name)) != draft.name:
                draft.given.note(
                    "ports", f"{other} publishes port {port[0]} too, so each needs its own machine"
                )
                break


def name_all(drafts: Drafts, model: Section, project: str) -> None:
    """Give each container that is in networks the label with its names there."""
    internal: set[str] = set()
    names = {name: _names(draft, model, project, internal) for name, draft in drafts.items()}
    aliased: dict[tuple[str, str], str] = {}
    for draft in drafts.values():
        for link in draft.given.texts("links"):
            name, _, alias = link.partition(":")
            other = drafts.named_by(draft.given, "links", name)
            shared = sorted(names[host_of(draft, drafts).name].keys() & names[other.name].keys())
            if not shared:
                draft.given.note("links", f"{name} does not resolve: the two have no network in common")
            for network in shared if alias not in ("", name) else ():
                owners = {each for each in drafts if alias in names[each].get(network, ())}
                if owners - {name} or aliased.setdefault((network, alias), name) != name:
                    why = f"{said(alias)} already names another service, and holds for the whole network"
                    raise draft.given.refuse("links", why)
                if not owners:
                    names[name][network].append(_checked(alias, draft.given, "links"))
                if len({*names[name][network]}) > NAMES_MAX:
                    raise draft.given.refuse("links", f"{name} would have more than {NAMES_MAX} names")
    for draft in drafts.values():
        if names[draft.name] and not draft.is_process:
            label = networks_label({net: [*dict.fromkeys(it)] for net, it in names[draft.name].items()})
            draft.container.setdefault("dockerLabels", {})[NETWORKS_LABEL] = label
            _cut_off(draft, names[draft.name].keys(), internal)
        elif names[draft.name].keys() & internal:
            raise draft.given.refuse("networks", f"an internal network is {NEEDS_CONTAINER}")


def _cut_off(draft: Draft, networks: Set[str], internal: Set[str]) -> None:
    if networks & internal:
        draft.container["dockerLabels"][INTERNAL_LABEL] = ",".join(sorted(networks & internal))
    if networks <= internal and draft.container.pop("portMappings", None):
        draft.options = replace(draft.options, host_addresses={})
        draft.given.note(
            "ports", "ignored, as in Compose: a service with only internal networks publishes nothing"
        )


def _names(draft: Draft, model: Section, project: str, internal: set[str]) -> dict[str, list[str]]:
    """Return a service's names by network. Its networks that are internal are added to ``internal``."""
    given = draft.given
    keys = ("container_name", "hostname")
    own = [draft.name, *(_checked(given.text(key), given, key) for key in keys if given.text(key))]
    joined = given.named("networks")
    if given.text("network_mode"):
        if joined:
            raise given.refuse("networks", "cannot be combined with network_mode")
        return {}
    if len(joined) > NETWORKS_MAX:
        raise given.refuse("networks", f"more than {NETWORKS_MAX} networks")
    found = {}
    for key, options in (joined or {"default": given.part("networks")}).items():
        name = f"{project}_{key}"
        if key != "default" or key in (model.get("networks") or ()):
            network = model.entry("networks", key, options)
            name = _checked(network.text("name") or (key if network.flag("external") else name), network, "")
            if network.flag("external"):
                network.note("", f"it has the Synod tasks that join {name}, and no other containers")
            if network.flag("internal"):
                internal.add(name)
            network.choice("driver", ("bridge", "overlay"))
            network.part("ipam").choice("driver", ("default",))
            if network.flag("enable_ipv4") is False:
                raise network.refuse("enable_ipv4", "not supported: networks have IPv4 addresses only")
        found[name] = [*own, *(_checked(it, options, "aliases") for it in options.texts("aliases"))]
    return found


def _checked(name: str, where: Section, key: str) -> str:
    if not _NAME.fullmatch(name):
        raise where.refuse(
            key, f"{said(name)}: a name has only letters, digits, dots, hyphens and underscores"
        )
    return name
