"""The records that EventBridge reads on demand."""

from __future__ import annotations

from cluster.messages.records import QUEUES, Queue, queue_key
from cluster.records.events import RULES, WEBHOOKS, Rule, Webhook, rule_key, webhook_key
from cluster.update import Table

RULE_TABLE = Table(Rule, rule_key, RULES)
WEBHOOK_TABLE = Table(Webhook, webhook_key, WEBHOOKS)
QUEUE_TABLE = Table(Queue, queue_key, QUEUES)
