"""A site moves from Docker Compose to three machines that share no file, and comes through what sites do.

The fourth machine is the rest of the world: a laptop, the visitors, a registry, a CA and a store for backups.
"""

from contextlib import ExitStack, closing

import pytest

from tests.balancer.pebble import Pebble
from tests.hosts.shop import COMPOSE, FILES, HOST, Visitors, postgres_tar
from tests.registry import registry
from tests.support.waiting import until
from tests.synod.machine.test_machines import machines, tasks

pytestmark = [pytest.mark.system, pytest.mark.timeout(3600)]

PROJECT = "/var/lib/shop"


class Story:
    def __init__(self, stack, folder, site):
        self.site, self.machines, self.laptop = site, site.machines, site.laptop
        first, outside = self.machines[0], self.laptop.address
        stack.enter_context(self.laptop.network())
        stack.enter_context(registry((outside, 5000))).push(tar=postgres_tar())
        self.ca = Pebble(stack, folder, 80, host=outside)
        self.ca.dns("set-default-ipv4", ip=self.machines[1].address)
        self.laptop.start(f"rclone serve restic --addr {outside}:8000 /var/lib/backups")
        for host in self.machines:
            host.ok(f"ip route add default via {outside}")
            host.start(f"dockerd --live-restore --insecure-registry {outside}:5000 --log-level warn")
        for host in (first, self.laptop):
            host.ok(f"mkdir -p {PROJECT}/www/cgi-bin")
            for name, text in {**FILES, "compose.yaml": COMPOSE.format(registry=f"{outside}:5000")}.items():
                host.ok(f"cat > {PROJECT}/{name} && chmod +x {PROJECT}/{name}", text)
        until(lambda: all(host.run("docker info").code == 0 for host in self.machines), "the engines")
        first.ok(f"cd {PROJECT} && PORT=80:80 docker-compose up -d")
        self.visitors = stack.enter_context(closing(Visitors([first.address], self.ca.trust())))

    def make_cluster(self):
        self.site.make_cluster()
        self.laptop.sign_in(self.machines[1], "ann --admin")

    def synod(self, words, variables="", stdin="", code=0):
        done = self.laptop.run(f". /run/key; cd {PROJECT}; {variables} synod {words}", stdin)
        assert done.code == code, f"synod {words}\n{done.out}\n{done.err}"
        return done

    def begin(self, chapter):
        """End the last chapter, once the site answers."""
        confirmed = len(self.visitors.orders)
        until(lambda: min(self.visitors.in_a_row, len(self.visitors.orders) - confirmed) >= 30, "30 orders")
        print(self.visitors.chapter, self.visitors.answers[self.visitors.chapter])
        self.visitors.chapter = chapter

    def kill_leader(self):
        leader = self.machines[1].ok("synod status --json").json["leader"]
        nodes = {name: machine["node"] for name, machine in machines(self.machines[1]).items()}
        [host] = (host for host in self.machines if nodes[host.name] == f"{leader} (voter)")
        host.ok("kill -9 $(ss -Hltnp sport 7401 | grep -oP 'pid=\\K\\d+')")
        if host is self.machines[2]:  # the stand-in for systemd restarts nothing by itself
            host.ok("systemctl restart synod-node.service")


@pytest.fixture
def story(tmp_path, site):
    with ExitStack() as stack:
        yield Story(stack, tmp_path, site)


def test_requests_fail_only_where_they_must_and_no_saved_row_is_lost(story):
    (m1, m2, m3), synod, visitors = story.machines, story.synod, story.visitors

    story.begin("installation")
    story.make_cluster()
    assert "--take-over" in synod("apply", code=64).err
    synod("apply --take-over --wait", "WEB=absent", code=1)

    story.begin("takeover")
    synod("apply --take-over --wait")
    synod(f"expose shop-web --host {HOST} --port 80 --wait")
    visitors.addresses = [host.address for host in story.machines]

    story.begin("https")
    synod("service scale shop-web 2 --wait")
    synod(f"lb acme --directory {story.ca.directory} --root {story.ca.root}")
    synod(f"expose shop-web --host {HOST} --https --wait")
    until(lambda: {visitors.get(address, "/").url.scheme for address in visitors.addresses} == {"https"})
    synod("apply --wait")

    story.begin("mistyped tag")
    running = tasks(m2)
    assert "No task was stopped" in synod("apply --wait", "DB=absent WEB=absent", code=1).err
    synod("apply --wait")
    assert tasks(m2) == running

    story.begin("bad canary")
    synod("service update shop-web -e RELEASE=2 -e TABLE=oders --canary 20 --detach")
    until(lambda: "got a 5xx" in synod("service show shop-web").out, "the rollback")
    until(lambda: tasks(m2) == running, "the end of the canary")

    story.begin("good canary")
    synod("service update shop-web -e RELEASE=3 --canary 20")
    until(lambda: visitors.answers["good canary"]["https", 200, "3"], "an answer of the canary")
    synod("service promote shop-web")
    story.kill_leader()
    until(lambda: m2.run("synod status --wait").code == 0, "the killed node")
    until(lambda: len(tasks(m2) & running) == 1, "the end of the old release")

    story.begin("backup")
    saved = set(visitors.orders)
    assert "shop_data" in synod("volume list").out
    synod("secret put restic -", stdin="hush")
    synod(
        f"volume backup shop_data --repository rest:http://{story.laptop.address}:8000/shop --secret restic"
        " --schedule @hourly --dump 'pg_basebackup -Ft -X fetch -c fast -D -'"
    )

    story.begin("lost database")
    m1.close()
    visitors.addresses = [m2.address, m3.address]
    until(lambda: "unavailable" in m2.run("synod volume list").out, "the loss of the volume's home")
    synod(f"volume restore shop_data --to {m3.name}")

    story.begin("restored")
    story.begin("after")
    rows = set(map(int, visitors.get(m2.address, "/cgi-bin/orders").text.split()))
    visitors.close()
    failures = visitors.failures()
    assert saved <= rows and story.ca.orders == 1
    assert failures.keys() - {"before"} == {"takeover", "bad canary", "lost database"}, failures
    assert failures["bad canary"].keys() == {("https", 500, "2")}
    assert visitors.answers["restored"].keys() == {("https", 200, "3")}
