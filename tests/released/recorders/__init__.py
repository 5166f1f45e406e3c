"""In each module, ``record`` has a release write one kind of data, and returns what it said of that."""
