# A FARGATE service in a new cluster, behind a balancer. Modelled on the defaults of terraform-aws-modules/ecs.

data "aws_caller_identity" "me" {}

data "aws_vpc" "default" {
  default = true
}

data "aws_subnets" "default" {
  filter {
    name   = "vpc-id"
    values = [data.aws_vpc.default.id]
  }
  filter {
    name   = "availability-zone"
    values = ["local", "eu-west-1a"]
  }
}

data "aws_subnet" "first" {
  id = data.aws_subnets.default.ids[0]
}

resource "aws_cloudwatch_log_group" "shop" {
  for_each          = { cluster = 90, web = 14 }
  name              = "/aws/ecs/fargate-shop/${each.key}"
  retention_in_days = each.value
}

resource "aws_ecs_cluster" "shop" {
  name = "fargate-shop"
  setting {
    name  = "containerInsights"
    value = "enabled"
  }
  configuration {
    execute_command_configuration {
      logging = "OVERRIDE"
      log_configuration {
        cloud_watch_log_group_name = aws_cloudwatch_log_group.shop["cluster"].name
      }
    }
  }
}

resource "aws_ecs_cluster_capacity_providers" "none" {
  cluster_name       = aws_ecs_cluster.shop.name
  capacity_providers = []
  depends_on         = [aws_ecs_service.web] # the module delays this, so its services come first
}

resource "aws_ssm_parameter" "title" {
  name  = "/fargate-shop/title"
  type  = "SecureString"
  value = "the shop"
}

locals {
  account = data.aws_caller_identity.me.account_id
  trust   = { Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "ecs-tasks.amazonaws.com" } }
  own_account = {
    ArnLike      = { "aws:SourceArn" = "arn:aws:ecs:eu-west-1:${local.account}:*" }
    StringEquals = { "aws:SourceAccount" = local.account }
  }
}

resource "aws_iam_role" "execution" {
  name_prefix           = "fargate-shop-execution-"
  description           = "Starts the shop's tasks"
  force_detach_policies = true
  assume_role_policy    = jsonencode({ Version = "2012-10-17", Statement = [local.trust] })
}

resource "aws_iam_role" "task" {
  name_prefix           = "fargate-shop-task-"
  force_detach_policies = true
  assume_role_policy    = jsonencode({ Version = "2012-10-17", Statement = [merge(local.trust, { Condition = local.own_account })] })
}

resource "aws_iam_policy" "execution" {
  name_prefix = "fargate-shop-"
  description = "Pulls images and writes logs"
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      { Effect = "Allow", Resource = "*", Action = ["logs:CreateLogStream", "logs:PutLogEvents"] },
      { Effect = "Allow", Resource = "*", Action = ["ecr:BatchCheckLayerAvailability", "ecr:BatchGetImage", "ecr:GetAuthorizationToken", "ecr:GetDownloadUrlForLayer"] },
      { Effect = "Allow", Resource = aws_ssm_parameter.title.arn, Action = "ssm:GetParameters" },
    ]
  })
}

resource "aws_iam_role_policy_attachment" "execution" {
  role       = aws_iam_role.execution.name
  policy_arn = aws_iam_policy.execution.arn
}

resource "aws_security_group" "shop" {
  for_each    = toset(["balancer", "tasks"])
  name_prefix = "fargate-shop-${each.key}-"
  vpc_id      = data.aws_subnet.first.vpc_id
  description = "For the ${each.key}"
  tags        = { Name = "fargate-shop-${each.key}" }
  lifecycle {
    create_before_destroy = true
  }
}

resource "aws_vpc_security_group_ingress_rule" "public" {
  security_group_id = aws_security_group.shop["balancer"].id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = 18000
  to_port           = 18000
}

resource "aws_vpc_security_group_ingress_rule" "from_balancer" {
  security_group_id            = aws_security_group.shop["tasks"].id
  referenced_security_group_id = aws_security_group.shop["balancer"].id
  ip_protocol                  = "tcp"
  from_port                    = 80
  to_port                      = 80
}

# The tasks have no outbound rule.
resource "aws_vpc_security_group_egress_rule" "balancer" {
  security_group_id = aws_security_group.shop["balancer"].id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}

resource "aws_lb" "shop" {
  name            = "fargate-shop"
  subnets         = data.aws_subnets.default.ids
  security_groups = [aws_security_group.shop["balancer"].id]

  # The defaults of terraform-aws-modules/alb. The update lifts the protection.
  drop_invalid_header_fields       = true
  enable_cross_zone_load_balancing = true
  enable_deletion_protection       = var.v == 1
}

resource "aws_lb_target_group" "shop" {
  name                 = "fargate-shop"
  port                 = 80
  protocol             = "HTTP"
  target_type          = "ip"
  vpc_id               = data.aws_vpc.default.id
  deregistration_delay = 1
  health_check {
    interval          = 5
    timeout           = 4
    healthy_threshold = 2
  }
}

resource "aws_lb_listener" "shop" {
  load_balancer_arn = aws_lb.shop.arn
  port              = 18000
  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.shop.arn
  }
}

resource "aws_ecs_task_definition" "web" {
  family                   = "fargate-shop"
  requires_compatibilities = ["FARGATE"]
  network_mode             = "awsvpc"
  cpu                      = 1024
  memory                   = 2048
  execution_role_arn       = aws_iam_role.execution.arn
  task_role_arn            = aws_iam_role.task.arn
  track_latest             = true
  runtime_platform {
    operating_system_family = "LINUX"
    cpu_architecture        = "X86_64"
  }
  container_definitions = jsonencode([{
    name                   = "web"
    image                  = "synod-test:1"
    command                = ["sh", "-c", "trap exit TERM; cd /dev/shm; echo release ${var.v} of $TITLE >index.html; busybox httpd -f & wait"]
    portMappings           = [{ name = "http", containerPort = 80 }]
    secrets                = [{ name = "TITLE", valueFrom = aws_ssm_parameter.title.arn }]
    interactive            = false
    privileged             = false
    pseudoTerminal         = false
    readonlyRootFilesystem = true
    linuxParameters        = { initProcessEnabled = false }
    restartPolicy          = { enabled = true }
    startTimeout           = 30
    stopTimeout            = 120
    versionConsistency     = "disabled"
    logConfiguration = {
      logDriver = "awslogs"
      options   = { awslogs-group = aws_cloudwatch_log_group.shop["web"].name, awslogs-region = "eu-west-1", awslogs-stream-prefix = "ecs" }
    }
  }])
  depends_on = [aws_iam_role_policy_attachment.execution]
  lifecycle {
    create_before_destroy = true
  }
}

resource "aws_ecs_service" "web" {
  name                               = "web"
  cluster                            = aws_ecs_cluster.shop.arn
  task_definition                    = aws_ecs_task_definition.web.arn
  launch_type                        = "FARGATE"
  desired_count                      = 1
  scheduling_strategy                = "REPLICA"
  enable_execute_command             = false
  deployment_maximum_percent         = 200
  deployment_minimum_healthy_percent = 66
  enable_ecs_managed_tags            = true
  force_new_deployment               = true
  network_configuration {
    subnets         = data.aws_subnets.default.ids
    security_groups = [aws_security_group.shop["tasks"].id]
  }
  load_balancer {
    target_group_arn = aws_lb_target_group.shop.arn
    container_name   = "web"
    container_port   = 80
  }
  lifecycle {
    ignore_changes = [desired_count]
  }
}

resource "aws_appautoscaling_target" "web" {
  service_namespace  = "ecs"
  scalable_dimension = "ecs:service:DesiredCount"
  resource_id        = "service/${aws_ecs_cluster.shop.name}/${aws_ecs_service.web.name}"
  min_capacity       = 1
  max_capacity       = 10
}

resource "aws_appautoscaling_policy" "web" {
  for_each           = { cpu = "ECSServiceAverageCPUUtilization", memory = "ECSServiceAverageMemoryUtilization", requests = "ALBRequestCountPerTarget" }
  name               = each.key
  policy_type        = "TargetTrackingScaling"
  service_namespace  = "ecs"
  scalable_dimension = "ecs:service:DesiredCount"
  resource_id        = aws_appautoscaling_target.web.resource_id
  target_tracking_scaling_policy_configuration {
    target_value       = each.key == "requests" ? 10000 : 75
    scale_in_cooldown  = 300
    scale_out_cooldown = 60
    predefined_metric_specification {
      predefined_metric_type = each.value
      resource_label         = each.key == "requests" ? "${aws_lb.shop.arn_suffix}/${aws_lb_target_group.shop.arn_suffix}" : null
    }
  }
}
