# How ``decoding.py`` is compiled: the types of its variables.
cimport cython


@cython.locals(results=dict, slot_commits=list, batch_index=Py_ssize_t, index=Py_ssize_t)
cpdef list commits(object slot, object entry, object outcome)

@cython.locals(changes=dict, deleted=list, written=set)
cdef tuple _changes(object mutations, object batch, object offer, dict results)

cdef inline bint _is_wanted(bytes key, tuple prefixes, object keys) except -1
