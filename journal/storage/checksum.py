"""The checksum for all durable data: CRC-32, as in zlib (polynomial 0x04C11DB7, reflected). PURE.

ISA-L computes it with the CPU's carry-less multiplication: 70 ns instead of 200 for a 320-byte record, and
0.8 µs instead of 9.9 for 40 KB. If ISA-L is unavailable, zlib is used, with identical results.
"""

try:
    from isal.isal_zlib import crc32
except ImportError:
    from zlib import crc32

__all__ = ["crc32"]
