"""Interprets the files of ``synod apply``, once ``api.files`` has read them, and plans the changes.

* ``files``: which task definitions and services a file describes.
* ``projects``: which Compose files belong together; ``api.compose`` reads them.
* ``plan``: what is to be done, given what is there; ``api.apply`` compares.

The command ``synod.cli.apply`` reads the files, asks the API, and does what was planned.
"""
