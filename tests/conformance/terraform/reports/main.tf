# Batch on Fargate: an environment, a queue, a definition with roles and logs, and rules that submit jobs.

resource "aws_vpc" "reports" {
  cidr_block = "10.77.0.0/16"
}

resource "aws_subnet" "reports" {
  vpc_id     = aws_vpc.reports.id
  cidr_block = "10.77.1.0/24"
}

resource "aws_security_group" "reports" {
  name   = "reports"
  vpc_id = aws_vpc.reports.id
  egress {
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    cidr_blocks = ["0.0.0.0/0"]
  }
}

resource "aws_iam_role" "reports" {
  for_each = { service = "batch", execution = "ecs-tasks", job = "ecs-tasks", rule = "events" }
  name     = "reports-${each.key}"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "${each.value}.amazonaws.com" } }]
  })
}

resource "aws_iam_role_policy_attachment" "reports" {
  for_each = {
    service   = "AWSBatchServiceRole"
    execution = "AmazonECSTaskExecutionRolePolicy"
    rule      = "AWSBatchServiceEventTargetRole"
  }
  role       = aws_iam_role.reports[each.key].name
  policy_arn = "arn:aws:iam::aws:policy/service-role/${each.value}"
}

resource "aws_batch_compute_environment" "reports" {
  name         = "reports"
  type         = "MANAGED"
  service_role = aws_iam_role.reports["service"].arn
  compute_resources {
    type               = "FARGATE"
    max_vcpus          = 4 * var.v
    subnets            = [aws_subnet.reports.id]
    security_group_ids = [aws_security_group.reports.id]
  }
  tags       = { edition = var.v }
  depends_on = [aws_iam_role_policy_attachment.reports]
}

resource "aws_batch_job_queue" "reports" {
  name     = "reports"
  state    = "ENABLED"
  priority = 1
  compute_environment_order {
    order               = 1
    compute_environment = aws_batch_compute_environment.reports.arn
  }
}

resource "aws_cloudwatch_log_group" "reports" {
  name              = "/aws/batch/reports"
  retention_in_days = 7
}

resource "aws_batch_job_definition" "reports" {
  name                  = "reports"
  type                  = "container"
  platform_capabilities = ["FARGATE"]
  container_properties = jsonencode({
    image                        = "synod-test:1"
    command                      = ["sh", "-c", "echo report ${var.v} in $AWS_BATCH_CE_NAME"]
    resourceRequirements         = [{ type = "VCPU", value = "0.25" }, { type = "MEMORY", value = "512" }]
    fargatePlatformConfiguration = { platformVersion = "LATEST" }
    networkConfiguration         = { assignPublicIp = "ENABLED" }
    executionRoleArn             = aws_iam_role.reports["execution"].arn
    jobRoleArn                   = aws_iam_role.reports["job"].arn
    logConfiguration = {
      logDriver = "awslogs"
      options = {
        awslogs-group         = aws_cloudwatch_log_group.reports.name
        awslogs-region        = "eu-west-1"
        awslogs-stream-prefix = "reports"
      }
    }
  })
}

resource "aws_cloudwatch_event_rule" "weekly" {
  name                = "reports-weekly"
  schedule_expression = "cron(0 6 ? * MON 2099)" # never during a test
}

resource "aws_cloudwatch_event_rule" "requested" {
  name          = "reports-requested"
  event_pattern = jsonencode({ source = ["reports"] })
}

resource "aws_cloudwatch_event_target" "reports" {
  for_each = { weekly = aws_cloudwatch_event_rule.weekly.name, requested = aws_cloudwatch_event_rule.requested.name }
  rule     = each.value
  arn      = aws_batch_job_queue.reports.arn
  role_arn = aws_iam_role.reports["rule"].arn
  batch_target {
    job_definition = aws_batch_job_definition.reports.arn
    job_name       = "${each.key}-${var.v}"
  }
}

# Events and tasks must agree with the ARNs of the provider's region: a job's task that stops fills a queue,
# which the job's role may read.

resource "aws_sqs_queue" "stopped" {
  name = "reports-stopped"
}

resource "aws_cloudwatch_event_rule" "stopped" {
  name = "reports-stopped"
  event_pattern = jsonencode({
    region = ["eu-west-1"]
    detail = { clusterArn = [aws_batch_compute_environment.reports.ecs_cluster_arn], lastStatus = ["STOPPED"] }
  })
}

resource "aws_cloudwatch_event_target" "stopped" {
  rule = aws_cloudwatch_event_rule.stopped.name
  arn  = aws_sqs_queue.stopped.arn
}

resource "aws_iam_role_policy" "stopped" {
  role = aws_iam_role.reports["job"].name
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sqs:ReceiveMessage", Resource = aws_sqs_queue.stopped.arn }]
  })
}
