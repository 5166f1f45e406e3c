# What the team pay applies with its own key: a service and Batch in its one cluster.

resource "aws_vpc" "pay" {
  cidr_block = "10.88.0.0/16"
}

resource "aws_subnet" "pay" {
  vpc_id     = aws_vpc.pay.id
  cidr_block = "10.88.1.0/24"
}

resource "aws_iam_role" "pay" {
  for_each = { AWSBatchServiceRole = "batch", AmazonECSTaskExecutionRolePolicy = "ecs-tasks" }
  name     = "pay-${each.value}"
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "${each.value}.amazonaws.com" } }]
  })
}

resource "aws_iam_role_policy_attachment" "pay" {
  for_each   = aws_iam_role.pay
  role       = each.value.name
  policy_arn = "arn:aws:iam::aws:policy/service-role/${each.key}"
}

resource "aws_cloudwatch_log_group" "pay" {
  for_each = { ecs = "/aws/ecs/pay/api", batch = "/aws/batch/pay" }
  name     = each.value
}

locals {
  logs = { for kind, group in aws_cloudwatch_log_group.pay : kind => {
    logDriver = "awslogs"
    options   = { awslogs-group = group.name, awslogs-region = "eu-west-1", awslogs-stream-prefix = "pay" }
  } }
}

resource "aws_batch_compute_environment" "pay" {
  name         = "pay-batch"
  type         = "MANAGED"
  service_role = aws_iam_role.pay["AWSBatchServiceRole"].arn
  compute_resources {
    type      = "FARGATE"
    max_vcpus = 4
    subnets   = [aws_subnet.pay.id]
  }
}

resource "aws_batch_job_queue" "pay" {
  name     = "pay"
  state    = "ENABLED"
  priority = 1
  compute_environment_order {
    order               = 1
    compute_environment = aws_batch_compute_environment.pay.arn
  }
}

resource "aws_batch_job_definition" "pay" {
  name                  = "pay"
  type                  = "container"
  platform_capabilities = ["FARGATE"]
  container_properties = jsonencode({
    image                = "synod-test:1"
    command              = ["echo", "paid"]
    resourceRequirements = [{ type = "VCPU", value = "0.25" }, { type = "MEMORY", value = "512" }]
    logConfiguration     = local.logs.batch
  })
}

resource "aws_ecs_cluster" "pay" {
  name = "pay"
  setting {
    name  = "containerInsights"
    value = "enhanced"
  }
  depends_on = [aws_batch_job_queue.pay] # the harder order: created after Batch, and destroyed before it
}

resource "aws_ecs_task_definition" "pay" {
  family                   = "pay-api"
  cpu                      = 256
  memory                   = 512
  network_mode             = "awsvpc"
  requires_compatibilities = ["FARGATE"]
  execution_role_arn       = aws_iam_role.pay["AmazonECSTaskExecutionRolePolicy"].arn
  container_definitions = jsonencode([
    { name = "api", image = "synod-test:1", command = ["sleep", "3600"], stopTimeout = 2, logConfiguration = local.logs.ecs }
  ])
}

resource "aws_ecs_service" "pay" {
  name            = "api"
  cluster         = aws_ecs_cluster.pay.arn
  task_definition = aws_ecs_task_definition.pay.arn
  desired_count   = 1
  launch_type     = "FARGATE"
  network_configuration {
    subnets = [aws_subnet.pay.id]
  }
}
