"""A Docker engine without gVisor. Where there is gVisor, every start of an agent runs a container in it."""

from contextlib import contextmanager
from tempfile import NamedTemporaryFile

from tests.dockerd import dockerd


@contextmanager
def plain_dockerd(inside=(), bridge="", options=()):
    with NamedTemporaryFile(buffering=0) as config:
        config.write(b"{}")
        with dockerd(inside, bridge, ("--config-file", config.name, *options)) as engine:
            yield engine
