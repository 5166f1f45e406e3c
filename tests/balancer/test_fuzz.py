"""HAProxy refuses a whole configuration for one line. So it has to take whatever the API takes."""

import os
import random
from collections import Counter

import pytest
import trio

from balancer.config import certificate_file, config_of
from balancer.haproxy import find_haproxy
from balancer.slots import Slot
from balancer.wanted import reachable, wanted_of
from cluster.records import Listener
from cluster.records.balancing import RESPONSE_HEADERS
from synod.api.elbv2 import attributes
from synod.api.elbv2.listeners import CERTIFICATES_MAX
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process
from tests.balancer.world import certificate, fixed, forward
from tests.harness.sets import in_ci

pytestmark = pytest.mark.system


LISTENERS = int(os.environ.get("SYNOD_FUZZ_LISTENERS", "24"))
PIECES = (
    *"'\"\\$#%[]{}()*?,-=&|/:;!.a0 é😀\n\r\t\x7f",
    "#{path}",
    "#{host}",
    "if",
    "--",
    "${X}",
    "%[",
    "\\Q",
    "%00",
    "%2f",
)
ADDRESSES = ("::", "::1", "0.0.0.0", "192.0.2.1", "::ffff:192.0.2.1", "::192.0.2.1", "2001:DB8:3:4:5:6:7::")


class Values(random.Random):
    def one(self, *choices):
        return self.choice(choices)

    def text(self, most=128, start="", pieces=PIECES):
        return (start + "".join(self.choices(pieces, k=self.randint(1, 3))) * self.one(1, 1, most))[:most]

    def group(self, is_tcp):
        return {
            "Protocol": self.one("TCP", "TLS") if is_tcp else self.one("HTTP", "HTTPS"),
            "ProtocolVersion": "HTTP1" if is_tcp else self.one("HTTP1", "HTTP1", "HTTP2", "GRPC"),
            "Port": self.one(1, 65_535),
            "TargetType": "ip",
        }

    def check(self, group):
        return {
            "HealthCheckEnabled": self.random() < 0.8,
            "HealthCheckProtocol": self.one("HTTP", "HTTPS", "TCP", group["Protocol"]),
            "HealthCheckPath": self.text(1024, "/"),
            "HealthCheckPort": self.one("traffic-port", "1", "65535"),
            "HealthCheckIntervalSeconds": self.one(5, 300, 300),
            "HealthCheckTimeoutSeconds": self.one(2, 120),
            "Matcher": {"GrpcCode": "0-99"}
            if group["ProtocolVersion"] == "GRPC"
            else {"HttpCode": self.one("200", "599-599", ",".join(["200-599"] * 20))},
        }

    def attributes(self, table):
        return [
            {
                "Key": key,
                "Value": f"{self.one(form[0], form[-1]):09}"
                if isinstance(form, range)
                else self.choice(form.split("|")),
            }
            for key, (_, form) in table.items()
            if "[" not in str(form)
        ]

    def condition(self):
        name, block = self.text(40, "", "-_.1a"), f"{self.choice(ADDRESSES)}/{self.one(0, '008', 32, 128)}"
        pair = {"Key": self.one("", self.text()), "Value": self.text()}
        return self.one(
            {"Field": "host-header", "Values": [self.text(128, "", "*?.-a")]},
            {"Field": "path-pattern", "Values": [self.text()]},
            {"Field": "http-header", "HttpHeaderConfig": {"HttpHeaderName": name, "Values": [self.text()]}},
            {"Field": "query-string", "QueryStringConfig": {"Values": [pair]}},
            {"Field": "http-request-method", "Values": [self.text(40, "A", "-_Z")]},
            {"Field": "source-ip", "Values": [block]},
        )

    def actions(self, group):
        redirect = {"StatusCode": "HTTP_302", "Path": self.text(128, "/"), "Query": self.text()}
        shares = [{"TargetGroupArn": group, "Weight": self.one(0, 1, 999)} for _ in range(self.one(1, 5))]
        return self.one(
            fixed(self.one("", self.text(1024)), self.one("200", "204", "205", "299", "401", "599")),
            [{"Type": "redirect", "RedirectConfig": redirect}],
            [{"Type": "forward", "ForwardConfig": {"TargetGroups": shares}}],
        )


@pytest.mark.parametrize("listeners", in_ci(1, [9, LISTENERS]))
async def test_haproxy_takes_whatever_the_api_takes(tmp_path, autojump_clock, listeners):
    draw, taken = Values(1), Counter()
    async with world(tmp_path) as here, api_process(here) as app:

        async def elb(operation, **params):
            try:
                answer = await Client(app, "elbv2")(operation, **params)
            except Failed as error:
                assert str(error).startswith(("ValidationError", "Invalid")), (error, params)
                return None
            taken[operation] += 1
            kind = operation.removeprefix("Create")
            return kind != operation and answer[f"{kind}s"][0][f"{kind}Arn"]

        for port in range(1, listeners + 1):
            is_tcp = port % 3 == 0
            kind, protocol = ("network", "TCP") if is_tcp else ("application", "HTTP")
            balancer = await elb("CreateLoadBalancer", Name=str(port), Type=kind)
            kind = draw.group(is_tcp)
            group = await elb("CreateTargetGroup", Name=f"{'aA'[port % 2]}{port // 2}", **kind)
            table = attributes._TCP_GROUP if is_tcp else attributes._HTTP_GROUP
            await elb("ModifyTargetGroupAttributes", TargetGroupArn=group, Attributes=draw.attributes(table))
            await elb("ModifyTargetGroup", TargetGroupArn=group, **draw.check(kind))
            await elb("RegisterTargets", TargetGroupArn=group, Targets=[{"Id": draw.choice(ADDRESSES)}])
            at = {"LoadBalancerArn": balancer, "Protocol": protocol, "Port": port}
            listener = await elb("CreateListener", **at, DefaultActions=forward(group))
            for key in RESPONSE_HEADERS:
                header = {"Key": key, "Value": draw.text(1024)}
                await elb("ModifyListenerAttributes", ListenerArn=listener, Attributes=[header])
            for priority in () if is_tcp else range(1, 21):
                rule = {"Conditions": [draw.condition()], "Actions": draw.actions(group)}
                await elb("CreateRule", ListenerArn=listener, Priority=priority, **rule)
        wanted = reachable(wanted_of(await here.now()))
    assert len(taken) == 8 and min(taken.values()) > listeners / 4, taken

    names, pem = tuple(map(str, range(CERTIFICATES_MAX))), certificate("a.example")
    (tmp_path / "certificates").mkdir()
    for name in names:
        (tmp_path / certificate_file(name)).write_text(pem)
    longest = Listener(id="l", balancer="b", protocol="HTTPS", port=65_535, certificates=names)
    slots = {
        group: [Slot("s1", (it.address, it.port), is_open=True) for it in targets]
        for group, targets in wanted.targets.items()
    }
    config = config_of(wanted._replace(listeners=(*wanted.listeners, longest)), slots, "::")
    (tmp_path / "haproxy.cfg").write_text(config.text)
    (tmp_path / "servers").write_text("1\n")
    await trio.run_process([find_haproxy(), "-c", "-f", "haproxy.cfg"], cwd=tmp_path)
