"""botocore's descriptions of services, read once: a new session would take 0.2 s to read them again."""

from functools import cache

import pytest
from botocore.loaders import create_loader

loader_for = cache(create_loader)
LOADER = loader_for(None)


@pytest.fixture(scope="module", autouse=True)
def sessions_share_models():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("botocore.session.create_loader", loader_for)
        yield
