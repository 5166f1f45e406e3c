# The form in C of ``fields.py``, for the modules that include it.
from cpython.bytes cimport PyBytes_FromStringAndSize

ctypedef unsigned long long number


cdef inline bytes field(char tag, number value):
    """As ``journal.rpc.fields.field``."""
    cdef char encoded[11]
    cdef int last = 1
    if not value:
        return b""
    encoded[0] = tag
    while value >= 0x80:
        encoded[last] = <char> (value | 0x80)
        value >>= 7
        last += 1
    encoded[last] = <char> value
    return PyBytes_FromStringAndSize(encoded, last + 1)
