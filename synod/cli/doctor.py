"""``synod doctor``: checks a machine for common problems."""

from dataclasses import asdict, replace
from pathlib import Path

import click

from journal.security.access import IDENTITY_VARIABLE
from synod.cli.failures import DONE, FAILED
from synod.cli.options import PORT, dir_option, examples, identity_option, json_option, option
from synod.cli.output import emit
lazy from synod.cli.cluster import API_PORT_ABOVE, BASE_PORT, NODES
lazy from synod.cli.common import machine_here
lazy from synod.cli.doctor_work import work_of
lazy from synod.doctor.gather import gather
lazy from synod.doctor.judge import Level, judge
lazy from synod.doctor.judge_work import judge_work
lazy from synod.local import LocalCluster, finds
lazy from synod.local.state import HOST, NoCluster, NodePlan
lazy from synod.machine.plan import ports_of


@click.command(
    epilog=examples(
        "synod doctor",
        "sudo synod doctor --dir /var/lib/synod     time that disk, and read the firewall's rules",
        "synod doctor --port 80 --port 443          also check the ports that you will expose",
    )
)
@dir_option
@option("--port", "ports", type=PORT, multiple=True, help="A further port to check.")
@option(
    "--docker-socket",
    type=click.Path(path_type=Path),
    help="The Docker engine's socket.  [default: that of DOCKER_HOST; /var/run/docker.sock]",
)
@identity_option(
    f"An operator's identity, for trial tasks on a machine that is no server (env {IDENTITY_VARIABLE})."
)
@json_option
def doctor(
    folder: Path, ports: tuple[int, ...], docker_socket: Path | None, identity: Path | None, as_json: bool
) -> int:
    """Check this machine, and print how to fix what is wrong.

    Checks ports, Docker and its live-restore, HAProxy, restic, control groups, the firewall, the clock, the
    disk of --dir and the limit of open files. That needs no cluster and changes nothing.

    If a cluster runs here, it also asks its programs whether they are ready, and runs small trial tasks: they
    must start, resolve names and be reachable. Exit code 1 if there is a problem; a warning alone gives 0.
    """
    given = folder
    if here := machine_here(folder):
        machine = here.read()
        folder, address, own = here.path, machine.address, None
        needed = {port for program in machine.programs for port in ports_of(program)}
    else:
        address, (needed, own) = "", _ports(folder)
    engine = finds.docker_socket(docker_socket)
    facts = gather(folder.absolute(), needed, set(ports), own, engine, address)
    if facts.has_cluster:
        facts = replace(facts, serves_dns=LocalCluster.load(folder).serves_dns)
    findings = judge(facts)
    if (here or facts.has_cluster) and (work := work_of(given, identity)):
        findings += judge_work(work)
    is_ok = all(each.level is not Level.PROBLEM for each in findings)
    lines = []
    for each in findings:
        lines += [f"{each.level:<8} {each.check:<13} {each.text}", each.fix and f"{'fix:':>22} {each.fix}"]
    emit(as_json, {"ok": is_ok, "findings": [asdict(each) for each in findings]}, *lines)
    return DONE if is_ok else FAILED


def _ports(folder: Path) -> tuple[set[int], set[int] | None]:
    """Return the ports that `synod up` needs, and those of them that its cluster holds, if there is one."""
    try:
        cluster = LocalCluster.load(folder)
    except NoCluster:
        plans = (NodePlan(node, f"{HOST}:{BASE_PORT + node}") for node in range(1, NODES + 1))
        return {BASE_PORT + API_PORT_ABOVE, *(port for plan in plans for port in plan.listens)}, None
    users = {port: f"node-{plan.node}" for plan in cluster.plans() for port in plan.listens}
    if cluster.api_endpoint:
        users[int(cluster.api_endpoint.rpartition(":")[2])] = "api"
    running = cluster.running()
    return set(users), {port for port, name in users.items() if name in running}
