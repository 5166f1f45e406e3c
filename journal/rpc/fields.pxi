# The form in C of ``fields.py``, for the modules that include it.
from cpython.bytes cimport PyBytes_FromStringAndSize

ctypedef unsigned long long number


cdef inline char *write_field(char *out, char tag, number value) noexcept:
    """Write the at most 11 bytes of ``field``; return their end."""
    if not value:
        return out
    out[0] = tag
    while value >= 0x80:
        out[1] = <char> (value | 0x80)
        value >>= 7
        out += 1
    out[1] = <char> value
    return out + 2


cdef inline bytes field(char tag, number value):
    """As ``journal.rpc.fields.field``."""
    cdef char encoded[11]
    if not value:
        return b""
    return PyBytes_FromStringAndSize(encoded, write_field(encoded, tag, value) - &encoded[0])
