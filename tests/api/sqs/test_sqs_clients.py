"""One queue at real processes: boto3 speaks JSON to one, and a client of the query protocol to the other."""

from contextlib import closing
from xml.etree import ElementTree

import boto3
import httpx
import pytest

from tests.api.world import DEADLINE_S, KEYS, Served

XML = {"": "http://queue.amazonaws.com/doc/2012-11-05/"}
BODY = '{"text": "<größe> & \r\n 𝄞"}'
ATTRIBUTES = {"timestamp": {"DataType": "Number", "StringValue": "1493147359900"}}


def test_both_protocols_share_a_queue(served: Served) -> None:
    def query(action: str, form: dict[str, str], path: str = "/") -> ElementTree.Element:
        form = {"Action": action, "Version": "2012-11-05", **form}
        url = f"http://{served.endpoints[1]}{path}"
        return ElementTree.fromstring(httpx.post(url, data=form, timeout=DEADLINE_S, trust_env=False).content)

    with closing(
        boto3.client("sqs", "us-east-1", endpoint_url=f"http://{served.endpoints[0]}", **KEYS)
    ) as sqs:
        with pytest.raises(sqs.exceptions.QueueDoesNotExist) as raised:
            sqs.get_queue_url(QueueName="both")
        code = query("GetQueueUrl", {"QueueName": "both"}).findtext("Error/Code", "", XML)
        assert code == raised.value.response["Error"]["Code"] == "AWS.SimpleQueueService.NonExistentQueue"

        settings = {"Attribute.1.Name": "VisibilityTimeout", "Attribute.1.Value": "600"}
        made = query("CreateQueue", {"QueueName": "both", "Tag.1.Key": "a", "Tag.1.Value": "b", **settings})
        url = made.findtext("CreateQueueResult/QueueUrl", "", XML)
        sqs.tag_queue(QueueUrl=url, Tags={"c": "d", "e": "f"})
        sqs.untag_queue(QueueUrl=url, TagKeys=["c"])
        assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == {"a": "b", "e": "f"}

        sent = sqs.send_message(QueueUrl=url, MessageBody=BODY, MessageAttributes=ATTRIBUTES)
        assert sent["MD5OfMessageAttributes"] == "235c5c510d26fb653d073faed50ae77c"
        got = query(
            "ReceiveMessage",
            {"QueueUrl": url, "WaitTimeSeconds": "10", "AttributeNames": "", "MessageAttributeName.1": "All"},
        )
        (message,) = got.findall("ReceiveMessageResult/Message", XML)
        assert message.findtext("Body", "", XML) == BODY
        assert message.findtext("MD5OfBody", "", XML) == sent["MD5OfMessageBody"]
        assert message.findtext("MessageAttribute/Value/StringValue", "", XML) == "1493147359900"

        hidden = {"QueueUrl": url, "AttributeName.1": "ApproximateNumberOfMessagesNotVisible"}
        assert query("GetQueueAttributes", hidden).findtext("*/Attribute/Value", "", XML) == "1"
        query(
            "DeleteMessage",
            {"ReceiptHandle": message.findtext("ReceiptHandle", "", XML)},
            "/123456789012/both",
        )
        assert query("GetQueueAttributes", hidden).findtext("*/Attribute/Value", "", XML) == "0"
        assert len(sqs.list_queues(QueueNamePrefix="both")["QueueUrls"]) == 1

        largest = "𝄞" * (1024 * 1024 // 4)  # three times as long in JSON
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"MaximumMessageSize": "1048576"})
        sqs.send_message(QueueUrl=url, MessageBody=largest)
        sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": "a", "MessageBody": largest}])
        assert query("ReceiveMessage", {"QueueUrl": url}).findtext("*/Message/Body", "", XML) == largest
        assert sqs.receive_message(QueueUrl=url)["Messages"][0]["Body"] == largest
        sqs.delete_queue(QueueUrl=url)
