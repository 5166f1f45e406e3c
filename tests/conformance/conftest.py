"""Third-party programs from conda-forge, against the cluster of the API's tests."""

from tests.api.conftest import ecs, served

__all__ = ["ecs", "served"]
