"""Post to a chat when a deployment fails."""

import json

import boto3

events = boto3.client("events")
events.put_rule(
    Name="failed-deployments",
    EventPattern=json.dumps({"source": ["aws.ecs"], "detail": {"eventName": ["SERVICE_DEPLOYMENT_FAILED"]}}),
)
chat = {
    "Id": "chat",
    "Arn": events.describe_api_destination(Name="chat")["ApiDestinationArn"],
    "InputTransformer": {
        "InputPathsMap": {"service": "$.resources[0]", "reason": "$.detail.reason"},
        "InputTemplate": '{"text": "Deployment of <service> failed. <reason>"}',
    },
}
events.put_targets(Rule="failed-deployments", Targets=[chat])
