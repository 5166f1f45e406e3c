"""Reports of Docker Compose's containers."""

from unittest.mock import AsyncMock

import pytest

from agent.docker.outsiders import compose_containers

LISTED = {"Id": "c1", "ImageID": "sha256:old", "State": "exited", "Labels": {}}


@pytest.mark.parametrize(("again", "digest"), [({"Id": "sha256:old"}, "sha256:old"), (None, "")])
async def test_an_image_that_is_missing_while_its_tag_moves_keeps_its_digest(autojump_clock, again, digest):
    engine = AsyncMock()
    engine.containers.return_value = [LISTED]
    engine.inspect.return_value = {"Config": {"Image": "notes:1"}}
    engine.info.return_value = {"DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]]}
    engine.image.side_effect = [None, again]
    [container] = await compose_containers(engine)
    assert container.image_digest == digest
