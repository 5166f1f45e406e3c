"""Makes glibc ask the servers of ``resolv.conf``, whatever the machine's ``nsswitch.conf`` prefers. PURE."""

import re

_HOSTS = re.compile(r"^[ \t]*hosts[ \t]*:([^#\n]*)", re.MULTILINE)
_SOURCE = re.compile(r"([^\s\[\]]+)((?:\s*\[[^\]]*\])*)")
"""A name, and the actions that follow it."""


def with_dns_first(text: str) -> str:
    """Return an ``nsswitch.conf`` in which no source of hosts denies a name before ``dns`` was asked.

    ``resolve`` goes: it asks systemd-resolved by a socket, and is final. ``mdns`` comes last: it is final for
    all of ``.local``, which is a common namespace.
    """

    def rewritten(line: re.Match[str]) -> str:
        sources = [(name, actions.strip()) for name, actions in _SOURCE.findall(line[1])]
        multicast = [source for source in sources if source[0].startswith("mdns")]
        kept = [source for source in sources if source[0] != "resolve" and source not in multicast]
        if kept == sources:
            return line[0]
        dns = [] if any(name == "dns" for name, _ in kept) else [("dns", "")]
        return " ".join(
            ["hosts:", *(word for source in (*kept, *dns, *multicast) for word in source if word)]
        )

    return _HOSTS.sub(rewritten, text)
