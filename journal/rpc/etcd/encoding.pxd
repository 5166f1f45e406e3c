# How ``encoding.py`` is compiled: the types of its variables, and the functions that have a form in C as well.
cimport cython

include "../fields.pxi"


cdef inline (number, number) origin_of(bytes head):
    """As ``journal.rpc.etcd.wire.origin_of``."""
    if len(head) < 40:
        raise ValueError("it is too short to hold a version")
    cdef number create = 0, version = 0
    cdef Py_ssize_t index
    for index in range(8):
        create = create << 8 | <unsigned char> head[index]
        version = version << 8 | <unsigned char> head[16 + index]
    return create, version


cpdef bytes key_value(bytes key, number create, number mod, number version, number lease, bytes value)

@cython.locals(name=bytes)
cdef bytes _before_value(bytes key, number create, number mod, number version, Py_ssize_t size)

@cython.locals(start=bytes, end=bytes, head=bytes, tail=bytes, size=Py_ssize_t)
cpdef bytes put_event(
    bytes key, number create, number mod, number version, number lease, bytes value, bytes prev_kv
)

@cython.locals(kv=bytes, event=bytes)
cpdef bytes delete_event(bytes key, number revision, bytes prev_kv)

@cython.locals(count=Py_ssize_t, puts=Py_ssize_t, size=Py_ssize_t, changes=tuple, key=bytes, value=bytes)
cpdef tuple measure(object commits, bytes start, bytes end)

@cython.locals(
    start=bytes, end=bytes, puts=bint, deletes=bint, prev_kv=bint, changes=tuple, events=list, key=bytes,
    value=bytes, create=number, version=number, is_plain=bint,
)
cdef list _events_of(object commit, object wanted, dict heads)

@cython.locals(events=list, of_commit=list, event=bytes)
cpdef tuple events_from(list commits, Py_ssize_t index, object wanted, dict heads, long long bytes_max)
