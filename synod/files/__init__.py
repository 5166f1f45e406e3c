"""Reads the files that people write, for the command line and for what is pasted into the console.

* ``json_text``: the encoding of a file, and JSON.
* ``read``: a file's values, be it JSON or YAML.
* ``shape``: parameters of the API's calls, made of such values.
"""
