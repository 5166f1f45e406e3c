"""Which of the machine's sources of hosts a process keeps."""

import pytest

from agent.decide.nsswitch import with_dns_first

MDNS = "mdns4_minimal [NOTFOUND=return]"


@pytest.mark.parametrize(
    ("machine", "process"),
    [
        (f"files myhostname {MDNS} resolve [!UNAVAIL=return] dns", f"files myhostname dns {MDNS}"),
        ("mymachines resolve [!UNAVAIL=return] files myhostname dns", "mymachines files myhostname dns"),
        ("files resolve[ !UNAVAIL=return ] # dns", "files dns# dns"),
        (f"files {MDNS} dns", f"files dns {MDNS}"),
        ("files   dns # resolve", "files   dns # resolve"),
        ("files", "files"),
    ],
)
def test_no_source_denies_a_name_before_dns_was_asked(machine, process):
    text = "# hosts: resolve\npasswd: files systemd\nhosts: {}\nnetworks: resolve\n"
    assert with_dns_first(text.format(machine)) == text.format(process)
