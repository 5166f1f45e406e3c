"""Images made from the tests' own, without a registry or a builder."""

import httpx

from tests.dockerd import IMAGE, Dockerd


def derived_image(engine: Dockerd, name: str, *instructions: str) -> None:
    """``instructions``: as in a Dockerfile, of those that change no file."""
    repository, _, tag = name.partition(":")
    transport = httpx.HTTPTransport(uds=str(engine.socket), verify=False)
    with httpx.Client(transport=transport, base_url="http://docker", timeout=60) as api:
        created = api.post("/containers/create", json={"Image": IMAGE, "Cmd": ["true"]})
        container = created.raise_for_status().json()["Id"]
        asked = {"container": container, "repo": repository, "tag": tag, "changes": instructions}
        api.post("/commit", params=asked, json={}).raise_for_status()
        api.delete(f"/containers/{container}").raise_for_status()
