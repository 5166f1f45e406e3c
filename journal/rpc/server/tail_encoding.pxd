# How ``tail_encoding.py`` is compiled: the types of its variables.
cimport cython

include "../fields.pxi"


@cython.locals(index=Py_ssize_t)
cpdef Py_ssize_t fitting(object commits, Py_ssize_t start, long long bytes_max) except -1

@cython.locals(pieces=list, client=bytes, label=bytes, head=bytes, changes=bytes)
cpdef bytes typed_commits(object commits)

@cython.locals(
    pieces=list, key=bytes, value=bytes, before_key=bytes, before_value=bytes, lease=bytes, size=Py_ssize_t
)
cpdef bytes typed_changes(char tag, object changes)
