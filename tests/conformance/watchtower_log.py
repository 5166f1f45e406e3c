"""Logs through watchtower, which creates the group and the stream."""

import logging

import watchtower

handler = watchtower.CloudWatchLogHandler(log_group_name="shop", log_group_retention_days=7)
log = logging.getLogger("orders")
log.addHandler(handler)
for number in range(1_500):  # more than fits one call
    log.warning("%04d café %s", number, "x" * 1_000)
log.warning({"order": 1})
handler.close()
