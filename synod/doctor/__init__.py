"""``synod doctor``: ``gather`` reads ``facts`` from this machine, and ``judge`` says what to fix."""
