# How ``encoding.py`` is compiled: the types of its variables, and the functions that have a form in C as well.
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING
from libc.string cimport memcpy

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


cdef inline Py_ssize_t _field_size(number value) noexcept:
    cdef Py_ssize_t size = 1 if value else 0
    while value:
        value >>= 7
        size += 1
    return size


cdef inline char *_write_bytes(char *out, const char *data, Py_ssize_t size) noexcept:
    memcpy(out, data, size)
    return out + size


cdef inline bytes _joined_put(
    bytes key, Py_ssize_t skipped, number create, number mod, number version, number lease, bytes value,
    bytes prev_kv,
):
    """As ``journal.rpc.etcd.wire.joined_put``, with one allocation instead of a dozen."""
    cdef Py_ssize_t name = max(len(key) - skipped, 0), size = len(value), previous = len(prev_kv)
    cdef Py_ssize_t kv = _field_size(name) + name + _field_size(size) + size
    kv += _field_size(create) + _field_size(mod) + _field_size(version) + _field_size(lease)
    cdef Py_ssize_t event = _field_size(kv) + kv + _field_size(previous) + previous
    cdef bytes encoded = PyBytes_FromStringAndSize(NULL, _field_size(event) + event)
    cdef char *out = write_field(write_field(PyBytes_AS_STRING(encoded), 0x5A, event), 0x12, kv)
    out = _write_bytes(write_field(out, 0x0A, name), PyBytes_AS_STRING(key) + len(key) - name, name)
    out = write_field(write_field(write_field(out, 0x10, create), 0x18, mod), 0x20, version)
    out = _write_bytes(write_field(out, 0x2A, size), PyBytes_AS_STRING(value), size)
    out = write_field(write_field(out, 0x30, lease), 0x1A, previous)
    _write_bytes(out, PyBytes_AS_STRING(prev_kv), previous)
    return encoded


cpdef bytes key_value(bytes key, number create, number mod, number version, number lease, bytes value)

@cython.locals(name=bytes)
cdef bytes _before_value(bytes key, number create, number mod, number version, Py_ssize_t size)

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

@cython.locals(start=bytes, end=bytes, changes=tuple, key=bytes)
cpdef copy_heads(list commits, tuple span, dict source, dict target)

@cython.locals(events=list, of_commit=list, event=bytes)
cpdef tuple events_from(list commits, Py_ssize_t index, object wanted, dict heads, long long bytes_max)
