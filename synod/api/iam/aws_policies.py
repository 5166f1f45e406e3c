"""The managed policies of AWS that ECS configurations attach. PURE.

The names and paths are AWS's. The documents are not: each allows what its purpose takes in Synod. A role
keeps the copy that it got, so a change here grants nothing to existing roles.
"""

import json

from cluster.records.policies import ManagedPolicy, PolicyVersion
from synod.api.auth.policy.builtin import allow

_PULL = (
    "ecr:GetAuthorizationToken ecr:BatchCheckLayerAvailability ecr:BatchGetImage ecr:GetDownloadUrlForLayer"
)
_LOG = "logs:CreateLogStream logs:PutLogEvents"
_READ_LOGS = "logs:Describe* logs:List* logs:Get* logs:FilterLogEvents"
_ELB = "elasticloadbalancing"
_REGISTER = f"{_ELB}:Describe* {_ELB}:RegisterTargets {_ELB}:DeregisterTargets"
_ALARMS = "cloudwatch:DescribeAlarms cloudwatch:PutMetricAlarm"
_RUN = "ecs:RunTask ecs:TagResource iam:PassRole"

_OF_SERVICES = {
    "AmazonECSTaskExecutionRolePolicy": ("Pull images and write logs", f"{_PULL} {_LOG}"),
    "AmazonEC2ContainerServiceRole": ("Register tasks with balancers", f"ec2:Describe* {_REGISTER}"),
    "AmazonEC2ContainerServiceEventsRole": ("Run tasks", _RUN),
    "AmazonEC2ContainerServiceAutoscaleRole": (
        "Scale services",
        f"ecs:DescribeServices ecs:UpdateService {_ALARMS}",
    ),
    "AmazonEC2ContainerServiceforEC2Role": (
        "Act as a container instance",
        "ecs:CreateCluster ecs:RegisterContainerInstance ecs:DeregisterContainerInstance ecs:Submit*"
        f" ecs:DiscoverPollEndpoint ecs:UpdateContainerInstancesState {_PULL} {_LOG}",
    ),
    "AmazonECSInfrastructureRolePolicyForVolumes": ("Look up zones", "ec2:DescribeAvailabilityZones"),
    "AmazonECSInfrastructureRolePolicyForServiceConnectTransportLayerSecurity": (
        "Nothing here",
        "acm-pca:IssueCertificate",
    ),
    "AWSBatchServiceEventTargetRole": ("Call SubmitJob", "batch:SubmitJob"),
    "AmazonEC2SpotFleetTaggingRole": ("Nothing here", "ec2:RequestSpotInstances"),
    "AWSBatchServiceRole": ("Write jobs' logs: Batch needs no role to run them", _LOG),
}
_GENERAL = {
    "AdministratorAccess": ("Everything", "*"),
    "AmazonECS_FullAccess": (
        "Manage ECS, with its balancers, scaling, discovery and rules",
        f"ecs:* application-autoscaling:* iam:PassRole iam:ListRoles ec2:Describe* {_ALARMS}"
        f" cloudwatch:DeleteAlarms cloudwatch:GetMetricStatistics {_ELB}:Describe* {_ELB}:Create*"
        f" {_ELB}:Delete* servicediscovery:Get* servicediscovery:List* servicediscovery:*Service"
        " servicediscovery:CreatePrivateDnsNamespace events:DescribeRule events:PutRule events:DeleteRule"
        " events:*Target* logs:CreateLogGroup logs:DescribeLogGroups logs:FilterLogEvents",
    ),
    "AmazonECSInfrastructureRolePolicyForLoadBalancers": (
        "Move traffic between target groups",
        f"{_REGISTER} {_ELB}:ModifyListener {_ELB}:ModifyRule",
    ),
    "AmazonECSInfrastructureRolePolicyForVpcLattice": ("Nothing here", "vpc-lattice:RegisterTargets"),
    "AmazonEC2ContainerRegistryReadOnly": ("Nothing here", _PULL),
    "AmazonEC2ContainerRegistryPullOnly": ("Nothing here", _PULL),
    "AmazonS3FullAccess": ("Nothing here", "s3:*"),
    "AmazonS3ReadOnlyAccess": ("Nothing here", "s3:Get* s3:List*"),
    "AWSXRayDaemonWriteAccess": ("Nothing here", "xray:Put*"),
    "AmazonSQSFullAccess": ("Manage and use queues", "sqs:*"),
    "AmazonSQSReadOnlyAccess": ("Describe queues", "sqs:Get* sqs:List*"),
    "AmazonSSMManagedInstanceCore": ("Read parameters by name", "ssm:GetParameter ssm:GetParameters"),
    "AmazonSSMReadOnlyAccess": ("Read parameters", "ssm:Describe* ssm:Get* ssm:List*"),
    "SecretsManagerReadWrite": ("Manage and read secrets", "secretsmanager:*"),
    "CloudWatchAgentServerPolicy": (
        "Write metrics and logs",
        f"cloudwatch:PutMetricData logs:CreateLogGroup logs:DescribeLog* logs:PutRetentionPolicy {_LOG}",
    ),
    "CloudWatchLogsFullAccess": ("Manage, read and write logs", "logs:*"),
    "CloudWatchLogsReadOnlyAccess": ("Read logs", _READ_LOGS),
}


def _policy(path: str, name: str, description: str, actions: str) -> ManagedPolicy:
    text = json.dumps({"Version": "2012-10-17", "Statement": [allow(actions.split())]})
    versions = (PolicyVersion(id="v1", text=text),)
    return ManagedPolicy(name=name, path=path, description=description, versions=versions, is_of_aws=True)


AWS_POLICIES = {
    name: _policy(path, name, *content)
    for path, policies in (("/service-role/", _OF_SERVICES), ("/", _GENERAL))
    for name, content in policies.items()
}
