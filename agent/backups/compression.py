"""Recognizes what a compressor writes when the command before it in a pipeline has failed. PURE."""

import re

_EMPTY = re.compile(
    rb"\x1f\x8b\x08.{7}(\x03\x00|\x01\x00\x00\xff\xff)\x00{8}"  # gzip
    rb"|BZh[1-9]\x17rE8P\x90\x00{4}"  # bzip2
    rb"|\xfd7zXZ\x00.{6}\x00{4}.{14}YZ"  # xz
    rb"|\x28\xb5\x2f\xfd..\x01\x00\x00(.{4})?",  # zstd
    re.DOTALL,
)


def is_empty_stream(whole: bytes) -> bool:
    return not whole or _EMPTY.fullmatch(whole) is not None
