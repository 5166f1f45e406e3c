"""A cluster of records with the name ``web.shop.test``, and a resolver beyond it."""

import random
from contextlib import suppress
from dataclasses import replace

import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import trio

from agent.dns.upstream import receive_message, send_message
from cluster import keys, offers
from cluster.controller import Context
from cluster.records import (
    Alive,
    ContainerDefinition,
    ContainerInstance,
    ContainerStatus,
    DesiredStatus,
    LastStatus,
    NetworkBinding,
    PortMapping,
    Service,
    ServiceTask,
    TaskDefinition,
    TaskStatus,
    resources,
    task_of,
)
from cluster.records.names import Namespace, Registry
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put
from schedulers.names.controller import AliasController, NameController
from tests.cluster.naive import NaiveJournal
from tests.support.controllers import concerned, offers_of

C = "default"
SHOP = Namespace(name="shop.test")
WEB = Registry(name="web", namespace=SHOP.id, ttls={"SRV": 7})
MAIN = ContainerDefinition(name="main", port_mappings=(PortMapping(container_port=80, name="http"),))
JOB = TaskDefinition(family="web", revision=1, container_definitions=(MAIN,))
TASK = task_of(JOB, created_at=0.0, group="service:web")
BEYOND = "192.0.2.77"


class World:
    """Each change is published as the scheduler would, from what the commit alone says is stale."""

    def __init__(self):
        self.journal, self.state, self.publishes = NaiveJournal(), ClusterState(), True
        self.offer(offers.create_cluster(C))
        self.offer(offers.register_task_definition(JOB))
        self.put(keys.namespace(SHOP.id), SHOP)
        self.put(keys.registry(WEB.id), WEB)
        entry = {"registryArn": f"arn:service/{WEB.id}", "containerName": "main", "containerPort": 80}
        self.service("web", serviceRegistries=[entry])
        for number in (1, 2):
            self.machine(number, address=f"10.0.0.{number}")

    def offer(self, offer):
        self.journal.offer(offer)
        commit = self.journal.commits[-1]
        self.state.apply(commit)
        context, changed = (
            Context(self.state, 0.0, random.Random(0)),
            [change.key for change in commit.changes],
        )
        for controller in (NameController(), AliasController()) if self.publishes else ():
            due = concerned(controller, context, changed)
            while found := next(offers_of(controller, context, due), None):
                self.offer(found)

    def unpublished(self):
        """Return what a scheduler that starts now would offer."""
        context = Context(self.state, 0.0, random.Random(0))
        return [offer for kind in (NameController, AliasController) for offer in offers_of(kind(), context)]

    def put(self, key, record):
        self.offer(Offer((Put(key, record.pack()) if record else Delete(key),)))

    def machine(self, number, **fields):
        self.put(
            keys.instance(C, f"i{number}"), ContainerInstance(registered_resources=resources(1, 1), **fields)
        )
        self.put(keys.alive(C, f"i{number}"), Alive(incarnation="a"))

    def service(self, name, cluster=C, **extra):
        at = float(self.state.revision)
        self.put(
            keys.service(cluster, name),
            Service(service_name=name, task_definition="web:1", created_at=at, extra=extra),
        )

    def connect(self, name, namespace, *aliases, cluster=C):
        ports = [{"portName": "http", "clientAliases": [{"port": 80, "dnsName": each}]} for each in aliases]
        self.service(
            name,
            cluster,
            serviceConnectConfiguration={"enabled": True, "namespace": namespace, "services": ports},
        )

    def run(self, task, on=1, port=32_000, health=None, last=LastStatus.RUNNING, **container):
        self.put(keys.task(C, f"i{on}", task), TASK)
        self.put(keys.service_task(C, "web", task), ServiceTask(instance=f"i{on}", deployment="d"))
        bound = (NetworkBinding(container_port=80, host_port=port),)
        main = ContainerStatus(name="main", last_status=last, network_bindings=bound, **container)
        self.put(
            keys.status(C, f"i{on}", task),
            TaskStatus(last_status=last, containers=(main,), health_status=health),
        )

    def stop(self, task, on=1):
        self.put(
            keys.task(C, f"i{on}", task), replace(TASK, desired_status=DesiredStatus.STOPPED, stopping_at=1.0)
        )


class Beyond:
    """Stands for the machine's resolver. It knows ``*.example``; ``big.example`` only by TCP."""

    def __init__(self):
        self.asked = []

    def replies(self, data, *, by_tcp):
        query = dns.message.from_wire(data)
        name, reply = query.question[0].name.to_text(), dns.message.make_response(query, True)
        self.asked.append(name)
        if name == "silent.example.":
            return
        if name == "forged.example.":
            yield bytes((data[0] ^ 1,)) + reply.to_wire()[1:]
            yield reply.to_wire().replace(b"forged", b"others")
        if not name.endswith(".example."):
            reply.set_rcode(dns.rcode.NXDOMAIN)
        elif name == "big.example." and not by_tcp:
            reply.flags |= dns.flags.TC
        elif query.question[0].rdtype == 1:
            reply.answer.append(dns.rrset.from_text(name, 5, "IN", "A", BEYOND))
        yield reply.to_wire()

    async def serve(self, host, port, task_status):
        async def connection(stream):
            with suppress(trio.BrokenResourceError):
                for reply in self.replies(await receive_message(stream), by_tcp=True):
                    await send_message(stream, reply)

        with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as udp:
            await udp.bind((host, port))
            async with trio.open_nursery() as nursery:
                await nursery.start(
                    trio.serve_listeners, connection, await trio.open_tcp_listeners(port, host=host)
                )
                task_status.started()
                while True:
                    data, client = await udp.recvfrom(4096)
                    for reply in self.replies(data, by_tcp=False):
                        await udp.sendto(reply, client)
