# How ``plain.py`` is compiled: the types of its variables, and the functions that have a form in C as well.
cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.string cimport memcpy

cdef extern from *:
    """
    static void put_number(char *at, unsigned long long number) {
        for (int byte = 7; byte >= 0; byte--, number >>= 8) at[byte] = (char) number;
    }
    static unsigned long long get_number(const char *at, int size) {
        unsigned long long number = 0;
        for (int byte = 0; byte < size; byte++) number = number << 8 | (unsigned char) at[byte];
        return number;
    }
    static int bits(unsigned long long number) {
        int count = 0;
        for (; number; number &= number - 1) count++;
        return count;
    }
    """
    void put_number(char *at, unsigned long long number)
    unsigned long long get_number(const char *at, int size)
    int bits(unsigned long long number)


cdef enum:  # the fields of a record, as in ``journal.space.record``
    CREATED
    MODIFIED
    VERSION
    BOUND_TO
    PAYLOAD
    ORDINAL


cdef inline tuple succeed(
    tuple old, object create, object revision, object version, object lease, bytes value, long long compacted
):
    """As ``journal.space.record.succeed``."""
    cdef long long modified = old[MODIFIED]
    cdef unsigned long long ordinal = old[ORDINAL]
    cdef Py_ssize_t kept = 0, added = 0, length = len(value)  # which None has not
    cdef bytes before = old[PAYLOAD]
    if not old[VERSION] and modified <= compacted:
        ordinal = 0
    elif ordinal & 1:
        kept = 8 * bits(ordinal & (ordinal + 1))
    else:
        kept = 8 * bits(ordinal) - 8
        added = 8
    ordinal += 1
    cdef bytes payload = PyBytes_FromStringAndSize(NULL, 40 + kept + added + length)
    cdef char *at = PyBytes_AS_STRING(payload)
    put_number(at, create)
    put_number(at + 8, revision)
    put_number(at + 16, version)
    put_number(at + 24, lease)
    put_number(at + 32, ordinal)
    memcpy(at + 40, PyBytes_AS_STRING(before) + 40, kept)
    at += 40 + kept
    if added:
        put_number(at, modified)
        at += 8
    memcpy(at, PyBytes_AS_STRING(value), length)
    return (create, revision, version, lease, payload, ordinal)


cdef inline bytes head_of(tuple record):
    """As ``journal.space.record.head_of``."""
    return PyBytes_FromStringAndSize(PyBytes_AS_STRING(record[PAYLOAD]), 32 + 8 * bits(record[ORDINAL]))


cdef inline tuple parse_whole(bytes payload):
    """As ``journal.space.record.parse_whole``."""
    cdef Py_ssize_t length = len(payload)
    cdef char *at = PyBytes_AS_STRING(payload)
    cdef unsigned long long ordinal = get_number(at + 32, 8) if length >= 40 else 0
    if not ordinal or length < 32 + 8 * bits(ordinal):
        raise ValueError("it is too short to hold a version")
    return (
        get_number(at, 8), get_number(at + 8, 8), get_number(at + 16, 8), get_number(at + 24, 8), payload, ordinal
    )


cdef inline Py_ssize_t value_size(bytes stored_key, bytes raw, object crc32) except? -2:
    """As ``journal.space.record.value_size``."""
    cdef Py_ssize_t key_length = len(stored_key), length = len(raw)
    if length < 44:
        return -1
    cdef char *at = PyBytes_AS_STRING(raw)
    cdef unsigned long long ordinal = get_number(at + 36, 8)
    cdef bytes covered = PyBytes_FromStringAndSize(NULL, key_length + length - 4)
    memcpy(PyBytes_AS_STRING(covered), PyBytes_AS_STRING(stored_key), key_length)
    memcpy(PyBytes_AS_STRING(covered) + key_length, at + 4, length - 4)
    if not ordinal or <unsigned long long> crc32(covered) != get_number(at, 4):
        return -1
    return length - 36 - 8 * bits(ordinal)


cdef inline unsigned long long field_of(bytes raw, int field) noexcept:
    """As ``journal.space.record.field_of``."""
    return get_number(PyBytes_AS_STRING(raw) + 4 + 8 * field, 8)


cdef inline int append_row(
    bytes stored_key, bytes raw, Py_ssize_t size, list keys, bytearray numbers, list values
) except -1:
    """As ``journal.space.record.append_row``."""
    cdef Py_ssize_t used = len(numbers)
    keys.append(PyBytes_FromStringAndSize(PyBytes_AS_STRING(stored_key) + 1, len(stored_key) - 1))
    PyByteArray_Resize(numbers, used + 32)
    memcpy(PyByteArray_AS_STRING(numbers) + used, PyBytes_AS_STRING(raw) + 4, 32)
    values.append(PyBytes_FromStringAndSize(PyBytes_AS_STRING(raw) + len(raw) - size, size))
    return 0


cdef inline Py_ssize_t append_record(
    bytes key, tuple record, bint keys_only, list keys, bytearray numbers, list values
) except -1:
    """As ``journal.space.record.append_record``."""
    cdef bytes payload = record[PAYLOAD]
    cdef Py_ssize_t used = len(numbers), head = 32 + 8 * bits(record[ORDINAL]), size = len(payload) - head
    keys.append(key)
    PyByteArray_Resize(numbers, used + 32)
    memcpy(PyByteArray_AS_STRING(numbers) + used, PyBytes_AS_STRING(payload), 32)
    values.append(PyBytes_FromStringAndSize(PyBytes_AS_STRING(payload) + head, 0 if keys_only else size))
    return len(key) + size


@cython.locals(count=Py_ssize_t)
cpdef Py_ssize_t check(
    tuple offers, Py_ssize_t index, object low, object end, long long value_max, bint is_rising
)

@cython.locals(count=Py_ssize_t, position=Py_ssize_t, earlier=Py_ssize_t)
cpdef bint are_plain(object mutations)

@cython.locals(index=Py_ssize_t)
cpdef Py_ssize_t changed_read(long long at, object reads, dict records, object load)

@cython.locals(offer=tuple, reads=tuple, mutations=tuple, at=cython.longlong, written=list)
cpdef bint may_propose(
    object offers, long long compacted, dict records, object load, dict writers, list keys
)

@cython.locals(
    count=Py_ssize_t, reads=tuple, mutations=tuple, mutation=tuple, at=cython.longlong,
    old=tuple, record=tuple, accepted=object, create=object, version=object, olds=list,
    position=Py_ssize_t,
)
cpdef Py_ssize_t accept(
    object offers, Py_ssize_t index, long long revision, long long compacted, dict records, object load,
    dict changed, list superseded, list verdicts
)

@cython.locals(
    size=Py_ssize_t, count=Py_ssize_t, record=tuple, present=tuple, floor=cython.longlong,
    keys=list, ends=list, heads=list,
)
cpdef tuple end(
    list superseded, Py_ssize_t index, long long before, dict changed, object page, dict unstored
)

@cython.locals(
    stored_key=bytes, raw=bytes, size=Py_ssize_t, rows=Py_ssize_t, page_bytes=Py_ssize_t, stored_bytes=Py_ssize_t
)
cpdef tuple scan(
    object records, unsigned long long at, Py_ssize_t keys_max, Py_ssize_t rows_max, long long bytes_max,
    bint keys_only, list keys, bytearray numbers, list values, dict newer, dict deferred
)

@cython.locals(index=Py_ssize_t, size=Py_ssize_t, records=list, record=tuple, key=bytes)
cpdef tuple look_up(
    list listed, object at, long long bytes_max, bint keys_only, dict cache, object load, object step_back,
    list keys, bytearray numbers, list values
)

@cython.locals(index=Py_ssize_t, records=dict)
cpdef dict parse_all(list keys, list payloads)
