"""The engine deletes as root, so what a task has left must not lead it elsewhere."""

from functools import partial

import trio

from agent.docker.trash import replace_with_file
from journal.program.logs import get_logger
from tests.support.agent.docker import host


def leave_links(folder):
    (kept := folder / "kept").mkdir()
    (kept / "file").write_text("42")
    (task := folder / "trash/task/output").mkdir(parents=True)
    (folder / "trash/other").mkdir()
    (folder / "trash/other/file").write_text("42")
    for number, target in enumerate((kept, kept / "file", "../../../kept", "../../other", "/trash/other")):
        (task / str(number)).symlink_to(target)
    (task / "hard").hardlink_to(kept / "file")
    (folder / "trash/link").symlink_to("other")


async def test_the_engine_follows_no_link(docker, tmp_path):
    leave_links(tmp_path)
    async with host(docker, tmp_path) as here:
        delete = partial(replace_with_file, here.api, "i-1", get_logger())
        for name in ("task", "link"):
            await delete(tmp_path / "trash" / name)
            assert await trio.Path(tmp_path, "trash", name).read_bytes() == b""
    assert [(tmp_path / name / "file").read_text() for name in ("kept", "trash/other")] == ["42", "42"]
