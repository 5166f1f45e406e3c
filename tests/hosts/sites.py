"""Two ways to a cluster of three machines, by the manual's commands: a new one, and one with a past.

Machine 3 has the stand-in for systemd; the others run Synod in the foreground.
"""

import json
import re
import sys

from synod.machine.plan import PROBE_PORTS
from tests.hosts.debian.images import RELEASE, copy_source
from tests.support.waiting import until
from tests.synod.machine.test_machines import build_installer, machines, manual, tasks

RECOVERY = "backup-and-recovery"
ELDER = {"serviceName": "elder", "taskDefinition": "elder", "desiredCount": 3}


class NewSite:
    HOSTS = 4

    def __init__(self, hosts, installer):
        self.machines, self.laptop, self.installer = hosts[:3], hosts[3], installer

    def make_cluster(self):
        create(*self.machines)


class SiteWithPast(NewSite):
    """It began with the last release, on machines 5, 1 and 3. Its tasks run through all that follows.

    The replacement comes last, so that no restart hides it: the processes of machines 1 and 3 have met a
    node that machine 2 never saw. That one starts from a snapshot, in a restored history, under a second CA.
    """

    HOSTS = 5

    def __init__(self, hosts, installer):
        super().__init__(hosts, installer)
        self.founders = hosts[4], hosts[0], hosts[2]

    def make_cluster(self):
        m1, m2, _ = self.machines
        self._create_with_release()
        m1.ok("synod secret put heirloom -", "hush")
        m1.ok("synod run --family elder -- sleep 86400")
        m1.ok("synod apply --wait -", json.dumps(ELDER))
        elders = until(lambda: len(running := tasks(m1)) == 4 and running, "the release's tasks")
        for step in (self._upgrade, self._rotate_ca, self._restore, self._compact, self._replace_server):
            print(step.__name__, file=sys.stderr)
            assert tasks(m1) == elders
            step()
        assert len(elders & tasks(m2)) >= 2
        assert m2.ok("synod secret get heirloom").out.strip() == "hush"
        m2.ok("synod service rm elder --force --wait")
        for task in tasks(m2):
            m2.ok(f"synod stop {task} --wait")
        m2.ok("synod recovery-key")
        [alarm] = re.findall("alarm: .*", m2.ok("synod status --wait").err)
        assert "no backup exists on another machine" in alarm

    def _create_with_release(self):
        source = self.installer.parent / "release"
        copy_source(source, RELEASE)
        installer = build_installer(source, source / "dist")
        for host in self.founders:
            host.ok(f"rm -r /opt/synod && {manual('sh ', it=installer)}")
        create(*self.founders)

    def _upgrade(self):
        for host in self.founders:
            output = host.ok(manual("sh ", "upgrading", it=self.installer)).out
            [home] = re.findall(r"installed in (\S+)\.", output)
            host.ok(manual("synod machine upgrade", "upgrading"))
            listeners = host.ok("ss -Hltnp").out
            for port in PROBE_PORTS.values():
                pid = re.search(rf":{port} .*pid=(\d+)", listeners)[1]
                assert home in host.ok(f"cat /proc/{pid}/maps").out

    def _rotate_ca(self):
        _, m1, m3 = self.founders
        with m1.converse(manual("synod ca rotate", "security")) as rotation:
            # The stand-in for systemd has no timers.
            until(lambda: m3.ok("synod machine tend") and rotation.poll() is not None, "the new CA")
        assert rotation.returncode == 0

    def _restore(self):
        m5, m1, m3 = self.founders
        backup = m5.ok("synod machine backup").out.split()[-1]
        m5.ok("synod put after backup")
        restore(m5, m1, m3, backup)
        assert m1.run("synod get after").code == 1

    def _compact(self):
        m1 = self.machines[0]
        revision = m1.ok("synod put compacted no --json").json["revision"]
        m1.ok("synod put compacted yes && synod compact")
        assert "compacted" in m1.run(f"synod get compacted --at {revision}").err

    def _replace_server(self):
        (m1, m2, _), lost = self.machines, self.founders[0]
        lost.close()
        until(lambda: m1.run("synod put after loss").code == 0, "a leader")
        until(lambda: "agent" in str(machines(m1)[lost.name]["health"]), "the loss to be noticed")
        m1.ok(manual("synod machine remove").replace("db3", lost.name))
        join = m1.ok(f"{manual('synod machine token')} --roles server,worker,edge").out
        m2.said(m2.start(join.removeprefix("sudo ").strip()))
        await_health(m2)


def create(first, second, third):
    [token] = re.findall(r"sudo synod join (\S+)", first.said(first.start(manual("synod machine create"))))
    second.said(second.start(join := manual("synod join", it=token)))
    third.ok(join)
    second.ok("synod status --wait")


def restore(first, second, third, backup):
    third.ok(manual("systemctl stop", RECOVERY))
    assert (second.interrupt(), first.interrupt()) == (0, 0)
    first.said(first.start(manual("synod machine restore FILE", RECOVERY, it=backup)))
    second.said(second.start(follow := manual("synod machine restore  ", RECOVERY)))
    third.ok(follow)
    await_health(second)


def await_health(host):
    def is_healthy():
        listed = machines(host).values()
        return [(machine["health"], "voter" in str(machine["node"])) for machine in listed] == [
            ("ok", True)
        ] * 3

    until(is_healthy, "three healthy voters")
