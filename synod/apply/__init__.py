"""What ``synod apply`` makes of a file that ``api.files`` has read: what it describes, and what is to change.

* ``files``: which task definitions and services a file describes.
* ``projects``: which Compose files belong together; ``api.compose`` reads them.
* ``plan``: what is to be done, given what is there; ``api.apply`` compares.

The command ``synod.cli.apply`` reads the files, asks the API, and does what was planned.
"""
