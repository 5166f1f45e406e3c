"""A member of routed networks has the agent as its second resolver, and otherwise what Docker gives it."""

import pytest

from agent.docker.resolver import member_resolver, with_resolver

AGENT = "240.53.0.1"
OF_MACHINE = "nameserver 127.0.0.53\ndomain old\nsearch a.test b.test\noptions edns0\noptions trust-ad\n"


@pytest.mark.parametrize(
    ("host", "of_machine", "rest"),
    [
        ({}, "", ["options ndots:0"]),
        ({}, OF_MACHINE, ["search a.test b.test", "options edns0 trust-ad ndots:0"]),
        (
            {"DnsSearch": ["c.test"], "DnsOptions": ["ndots:2"]},
            OF_MACHINE,
            ["search c.test", "options ndots:2"],
        ),
        ({"DnsSearch": ["."]}, "search a.test", ["options ndots:0"]),
        ({"Dns": [AGENT, "192.0.2.53"]}, "", ["options ndots:0"]),
    ],
)
def test_domains_and_options_are_the_containers_or_else_the_machines(host, of_machine, rest):
    lines = member_resolver({"Dns": [AGENT]} | host, of_machine).splitlines()
    assert lines == ["nameserver 127.0.0.11", f"nameserver {AGENT}", *rest]


def test_a_containers_own_file_stays(tmp_path):
    config = {"HostConfig": {"Dns": [AGENT], "Binds": ["/srv/resolv.conf:/etc//resolv.conf:ro"]}}
    assert with_resolver(config, tmp_path) == config
