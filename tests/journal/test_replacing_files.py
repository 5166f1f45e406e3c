"""A file is replaced whole or not at all."""

import pytest

from journal.util.files import replacing


def test_readers_see_the_old_file_until_the_block_ends(tmp_path):
    (path := tmp_path / "key").write_bytes(b"old")
    with replacing(path, 0o600) as file:
        file.write(b"new")
        file.flush()
        assert path.read_bytes() == b"old"
        assert (tmp_path / "key.new").stat().st_mode & 0o777 == 0o600
    assert path.read_bytes() == b"new" and list(tmp_path.iterdir()) == [path]


def test_a_full_disk_leaves_only_the_old_file(tmp_path):
    (path := tmp_path / "key").write_bytes(b"old")
    (tmp_path / "key.new").symlink_to("/dev/full")
    with pytest.raises(OSError, match="No space"), replacing(path) as file:
        file.write(b"new")
    assert path.read_bytes() == b"old" and list(tmp_path.iterdir()) == [path]
