"""Our reading of Compose files beside that of `docker compose config`."""

import pytest

from synod.files.json_text import InputInvalid
from tests.conformance.clients import program
from tests.conformance.compose_corpus import ACCEPTED, INVALID, recorded

pytestmark = pytest.mark.client("docker-compose")


@pytest.mark.parametrize("case", ACCEPTED, ids=lambda case: case.title)
def test_both_make_the_same_model(case, tmp_path):
    theirs = case.theirs(tmp_path, program("docker-compose"))
    assert case.ours(tmp_path) == theirs
    assert recorded()[case.title] == theirs


@pytest.mark.parametrize("case", INVALID, ids=lambda case: case.title)
def test_both_refuse(case, tmp_path):
    assert isinstance(case.theirs(tmp_path, program("docker-compose")), str)
    with pytest.raises(InputInvalid):
        case.load(tmp_path)
