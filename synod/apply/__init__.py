"""What ``synod apply`` makes of a file: read it, see what it describes, and plan what is to change.

* ``read``: a file's values, be it JSON or YAML.
* ``shape``: parameters of the API's calls, made of such values.
* ``files``: which task definitions and services a file describes; ``compose`` for those of Docker Compose.
* ``plan``: what is to be done, given what is there; ``difference`` finds it.

The command ``synod.cli.apply`` reads the files, asks the API, and does what was planned.
"""
