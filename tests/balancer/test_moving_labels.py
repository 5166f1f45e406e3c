"""A project's HTTPS label moves between services, behind two real balancers, under constant requests."""

import json
import os
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from tests.balancer.https_site import BALANCERS, SERVER, constantly
from tests.balancer.https_site import site as site
from tests.balancer.world import until

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("two_balancers")]

SLOW_SERVER = SERVER[2].replace(
    "        self.send_response", "        __import__('time').sleep(0.05); self.send_response"
)
"""So that a request is in flight at almost any moment."""


class Project:
    def __init__(self, site, folder, name):
        self.site, self.folder, self.name, self.host = site, folder, name, f"{name}.example"
        self.synod = site.world.synod

    def server(self, gate=None, *, is_labelled=True, **more):
        """``gate``: a FIFO that it reads before it listens."""
        script = f"open('{gate}').read(){SLOW_SERVER}" if gate else SLOW_SERVER
        labels = {"io.synod.https": f"{self.host}:{self.site.https}"} if is_labelled else {}
        return {"image": "-", "command": (*SERVER[:2], script), "ports": ["80"], "labels": labels, **more}

    def apply(self, *options, code=0, **services):
        (file := self.folder / "compose.yaml").write_text(
            json.dumps({"name": self.name, "services": services})
        )
        return self.synod("apply", file, "--processes", *options, code=code)

    def services(self):
        rows = self.synod("service", "list")["services"]
        active = (row["service"] for row in rows if row["status"] == "ACTIVE")
        return {name.partition("-")[2] for name in active if name.startswith(f"{self.name}-")}

    def groups(self):
        names = (it["TargetGroupName"] for it in self.site.world.elb.describe_target_groups()["TargetGroups"])
        return {name.split("-")[2] for name in names if f"-{self.name}-" in name}

    def until_stopped(self, name):
        ecs = self.site.world.ecs
        until(
            lambda: (
                ecs.describe_services(services=[f"{self.name}-{name}"])["services"][0]["status"] == "INACTIVE"
            )
        )

    @contextmanager
    def visited(self):
        visits = [partial(self.site.ask, self.host, at=at) for at in BALANCERS]
        until(lambda: [visit() for visit in visits] == ["ok", "ok"])
        with ExitStack() as stack:
            for visit in visits:
                stack.enter_context(constantly(visit))
            yield


IDLE = {"image": "-", "command": ["sleep", "3600"]}


def test_a_rename_and_its_rollback_lose_no_request(site, tmp_path):
    news = Project(site, tmp_path, "news")
    os.mkfifo(gate := tmp_path / "gate")
    news.apply(old=news.server(depends_on=["backend"]), backend=IDLE, worker=IDLE)
    with news.visited():
        assert "news-old runs on until news.example has moved" in str(news.apply(new=news.server(gate)))
        assert {step["action"] for step in news.apply(new=news.server(gate))["steps"]} == {"keep"}
        assert news.services() == {"old", "backend", "new"}
        assert {row["name"] for row in news.synod("project", "show", "news")["outgoing"]} == {
            "old",
            "backend",
        }
        gate.write_text("")
        news.apply("--wait", new=news.server(gate))
        assert news.services() == news.groups() == {"new"}
        news.until_stopped("old")
        news.until_stopped("backend")
        news.synod("project", "rollback", "news", "--wait")
        assert news.services() == {"old", "backend", "worker"} and news.groups() == {"old"}
        news.until_stopped("new")


@pytest.mark.long
def test_a_rename_that_never_answers_is_rolled_back_and_loses_no_request(site, tmp_path):
    mail = Project(site, tmp_path, "mail")
    mail.apply("--wait", old=mail.server())
    breaker = {"update_config": {"failure_action": "rollback"}}  # it has no grace period
    with mail.visited():
        tasks = site.world.ecs.list_tasks(serviceName="mail-old")["taskArns"]
        failure = mail.apply("--wait", new=mail.server(deploy=breaker) | IDLE)["failure"]
        assert "mail.example stays with mail-old" in failure
        mail.synod("project", "rollback", "mail", "--wait")
        assert mail.services() == mail.groups() == {"old"}
        assert site.world.ecs.list_tasks(serviceName="mail-old")["taskArns"] == tasks


@pytest.mark.long
def test_a_service_that_loses_its_label_and_its_port_is_updated_after_the_move(site, tmp_path):
    shop = Project(site, tmp_path, "store")
    os.mkfifo(gate := tmp_path / "gate")
    shop.apply("--wait", one=shop.server(), two=IDLE)
    with shop.visited():
        shop.apply(one=IDLE, two=shop.server(gate))
        until(lambda: "waits until store.example has moved" in str(shop.synod("project", "show", "store")))
        gate.write_text("")
        shop.apply("--wait", one=IDLE, two=shop.server(gate))
        assert shop.groups() == {"two"}
        shop.synod("project", "rollback", "store", "--wait")
        assert shop.groups() == {"one"}
        refused = shop.apply(code=2, one=IDLE, two=shop.server(depends_on=["one"]))
        assert "because store-one is updated first" in refused
    shop.apply("--wait", one=IDLE, two=IDLE)
    assert not shop.groups()


@pytest.mark.long
def test_the_guides_redirect_and_maintenance_page_outlast_an_apply(site, tmp_path):
    def add_rule(priority, host, action):
        conditions = [{"Field": "host-header", "Values": [host]}, {"Field": "path-pattern", "Values": ["/*"]}]
        rules = elb.create_rule(
            ListenerArn=listener, Priority=priority, Conditions=conditions, Actions=[action]
        )
        return rules["Rules"][0]["RuleArn"]

    docs, elb = Project(site, tmp_path, "docs"), site.world.elb
    web = docs.server(labels={"io.synod.https": f"docs.example:{site.https} www.docs.example:{site.https}"})
    docs.apply("--wait", web=web)
    [balancer] = elb.describe_load_balancers(Names=["synod"])["LoadBalancers"]
    listeners = elb.describe_listeners(LoadBalancerArn=balancer["LoadBalancerArn"])["Listeners"]
    [listener] = (it["ListenerArn"] for it in listeners if it["Port"] == site.https)
    redirect = {"Host": "docs.example", "StatusCode": "HTTP_301"}
    add_rule(1, "www.docs.example", {"Type": "redirect", "RedirectConfig": redirect})
    page = {"StatusCode": "503", "ContentType": "text/plain", "MessageBody": "Back soon"}
    rule = add_rule(2, "docs.example", {"Type": "fixed-response", "FixedResponseConfig": page})
    assert not docs.apply("--wait", web=web | {"environment": {"RELEASE": "2"}})["failure"]
    until(lambda: (site.ask("www.docs.example"), site.ask("docs.example")) == (301, 503))
    elb.delete_rule(RuleArn=rule)
    until(lambda: site.ask("docs.example") == "ok")
