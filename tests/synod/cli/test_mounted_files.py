"""What `synod apply` records of the files that a project mounts."""

import pytest

from synod.cli.apply_files import PRIVATE_MAX, with_files
from synod.compose.files import project_of
from synod.compose.load import File, Source, load


@pytest.mark.parametrize(("count", "kept"), [(PRIVATE_MAX, PRIVATE_MAX), (PRIVATE_MAX + 1, 0)])
def test_too_many_private_files_travel_without_their_modes_and_with_a_note(tmp_path, count, kept):
    (keys := tmp_path / "keys").mkdir()
    keys.chmod(0o755)
    for number in range(count):
        (keys / str(number)).touch(0o600)
    files = [File("compose.yaml", b"services: {web: {image: app, volumes: ['./keys:/keys:ro']}}")]
    spec = project_of(files, load(files, Source(str(tmp_path), name="shop"))).spec
    spec, notes = with_files(spec, str(tmp_path), None, "default", dry_run=True)
    [web] = spec.members
    assert web.files.sent == (str(keys),) and web.files.digest
    assert [ownership.mode for ownership in web.files.private.values()] == [0o600] * kept
    assert (f"more than {PRIVATE_MAX} private files" in "".join(notes)) == (not kept)
