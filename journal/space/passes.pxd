# How ``passes.py`` is compiled: the types of its variables, and the function that has a form in C as well.
cimport cython


cdef inline unsigned long long number_at(bytes data, Py_ssize_t start, Py_ssize_t size) except? 0:
    """As ``journal.storage.records.number_at``."""
    cdef unsigned long long number = 0
    cdef Py_ssize_t index
    for index in range(start, min(start + size, len(data))):
        number = number << 8 | <unsigned char> data[index]
    return number


@cython.final
@cython.no_gc
cdef class FoldedSlot:
    cdef readonly object slot, first, last
    cdef readonly bytes entry, outcome
    cdef readonly Py_ssize_t size
    cdef public long long offset
    cdef list _commits

    cpdef list decoded(self)
    cpdef bint mentions(self, tuple texts) except -1


@cython.locals(key=bytes, raw=bytes)
cpdef bytes stored_entry(object log, object slot)

@cython.locals(entries=dict, long_entries=Py_ssize_t, long_bytes=cython.longlong, key=bytes, raw=bytes)
cpdef tuple small_entries(object log, object first, object last)

@cython.locals(key=bytes, entry=bytes, outcome=bytes)
cpdef FoldedSlot stored_slot(object log, object reader, object slot)

cdef bytes _present_payload(bytes key, bytes raw)

@cython.locals(entry=bytes, outcome=bytes)
cdef FoldedSlot _next_slot(object slot, object entries, object outcomes)

@cython.locals(key=bytes, raw=bytes)
cdef bytes _next_payload(object records, bytes family, unsigned long long slot)

cdef bytes _payload(bytes key, bytes raw)

@cython.locals(folded=FoldedSlot, collected=list)
cpdef tuple read_on(object slots, tuple texts, object until, long long bytes_max, long long skipped_max)

@cython.locals(
    keys=tuple, rows=bytes, authors=tuple, folded=FoldedSlot, entry=bytes, key=bytes, changes=list,
    bits=cython.int, index=Py_ssize_t, place=Py_ssize_t, row=Py_ssize_t, row_bytes=Py_ssize_t,
    start=cython.longlong, size=Py_ssize_t, slot=cython.ulonglong, entry_slot=cython.ulonglong,
    revision=cython.ulonglong, values=bytes, inline_from=cython.longlong,
)
cpdef tuple read_rows(
    object summary, list places, dict entries, object log, unsigned long long after, unsigned long long until,
    long long bytes_max, list picked,
)

@cython.locals(
    folded=FoldedSlot, collected=list, size=cython.longlong, work=cython.longlong, changes=Py_ssize_t
)
cpdef tuple decode_some(object slots, object until, long long work_max)

@cython.locals(offset=cython.longlong, place=cython.longlong)
cpdef tuple keys_and_places(list run)

@cython.locals(offset=cython.longlong, place=cython.longlong, bits=cython.int, changes=list, whole=tuple)
cpdef tuple pick(list run, long long skipped, list places, Py_ssize_t index, long long bytes_max, list picked)

cpdef tuple page_fields(bytes key, bytes sealed)

@cython.locals(affordable=list, by_end=dict, key=bytes, raw=bytes, index=Py_ssize_t)
cpdef dict heads_in(object records, long long bytes_max)
