"""An unmodified Traefik finds a service's tasks through the API."""

import subprocess

import pytest

from synod.local.state import free_ports
from tests.api.world import PORTS, SERVES, define, who
from tests.conformance.clients import program
from tests.support.waiting import until


@pytest.fixture
def traefik(served, tmp_path):
    """Return its port. It knows the API's address and nothing else, and calls nobody else."""
    [port] = free_ports(1)
    provider = (
        "region=us-east-1",
        "accessKeyID=any",
        "secretAccessKey=any",
        "refreshSeconds=1",
        "exposedByDefault=false",
    )
    command = [
        program("traefik"),
        *("--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"),
        *(f"--entryPoints.web.address=127.0.0.1:{port}", "--providers.providersThrottleDuration=100ms"),
        *(f"--providers.ecs.{each}" for each in provider),
    ]
    aws = {"AWS_ENDPOINT_URL": f"http://{served.endpoints[0]}", "AWS_EC2_METADATA_DISABLED": "true"}
    with subprocess.Popen(command, env={**aws, "HOME": str(tmp_path)}, cwd=tmp_path) as process:
        yield port
        process.kill()


@pytest.mark.client("traefik")
def test_traefik_follows_a_service(ecs, traefik):
    labels = {"traefik.enable": "true", "traefik.http.routers.shop.rule": "Host(`shop.example`)"}
    container = {"command": ["sh", "-c", SERVES], "portMappings": PORTS, "dockerLabels": labels}
    define(ecs, "routed", container=container)

    def is_routed(count):
        tasks = {arn.rpartition("/")[2] for arn in ecs.list_tasks(serviceName="routed")["taskArns"]}
        return len(tasks) == count and {who(traefik) for _ in range(6)} == tasks

    ecs.create_service(serviceName="routed", taskDefinition="routed", desiredCount=2)
    try:
        until(lambda: is_routed(2))
        ecs.update_service(service="routed", desiredCount=1)
        until(lambda: is_routed(1))
    finally:
        ecs.delete_service(service="routed", force=True)
    until(lambda: who(traefik) == "404 page not found")
