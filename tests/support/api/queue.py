"""One SQS queue at one API process."""

from cluster.messages.records import SQS, TOTAL
from journal.offers import prefix_range
from tests.api.virtual import Client


class Queue:
    def __init__(self, app, name):
        self.app, self.name, self.sqs = app, name, Client(app, "sqs")

    async def __call__(self, operation, **params):
        return await self.sqs(operation, QueueUrl=f"http://any/1/{self.name}", **params)

    async def send(self, *bodies, **params):
        return [await self("SendMessage", MessageBody=body, **params) for body in bodies]

    async def receive(self, count=10, **params):
        return (await self("ReceiveMessage", MaxNumberOfMessages=count, **params)).get("Messages", [])

    async def bodies(self, count=10, **params):
        return [message["Body"] for message in await self.receive(count, **params)]

    async def delete(self, message):
        await self("DeleteMessage", ReceiptHandle=message["ReceiptHandle"])

    async def kinds(self):
        """Return what kinds of records the journal has of queues."""
        found = await self.app.api.journal.scan(*prefix_range(SQS))
        return [key.split(b"/")[1].decode() for key, _ in found.items if key != TOTAL]
