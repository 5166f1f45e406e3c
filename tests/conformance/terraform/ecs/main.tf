# ECS on the cluster's own machines, capacity providers, and STS.

data "aws_caller_identity" "me" {}

resource "aws_ecs_account_setting_default" "trunking" {
  name  = "awsvpcTrunking"
  value = var.v == 1 ? "disabled" : "enabled"
}

resource "aws_service_discovery_http_namespace" "mesh" {
  name = "ecs-mesh"
}

resource "aws_ecs_cluster" "pooled" {
  name = "ecs-pooled"
  setting {
    name  = "containerInsights"
    value = var.v == 1 ? "enabled" : "enhanced"
  }
  service_connect_defaults {
    namespace = aws_service_discovery_http_namespace.mesh.arn
  }
}

resource "aws_ecs_capacity_provider" "large" {
  name = "large"
  auto_scaling_group_provider {
    auto_scaling_group_arn         = "arn:aws:autoscaling:eu-west-1:${data.aws_caller_identity.me.account_id}:autoScalingGroup:1:autoScalingGroupName/large"
    managed_draining               = "ENABLED"
    managed_termination_protection = var.v == 1 ? "DISABLED" : "ENABLED"
    managed_scaling {
      status                    = "ENABLED"
      target_capacity           = 100
      maximum_scaling_step_size = 5 * var.v
    }
  }
}

resource "aws_ecs_cluster_capacity_providers" "pooled" {
  cluster_name       = aws_ecs_cluster.pooled.name
  capacity_providers = ["FARGATE", "FARGATE_SPOT", aws_ecs_capacity_provider.large.name]
  default_capacity_provider_strategy {
    capacity_provider = aws_ecs_capacity_provider.large.name
    base              = var.v
    weight            = 10
  }
}

resource "aws_ecs_task_definition" "worker" {
  family = "ecs-worker"
  container_definitions = jsonencode([{
    name         = "main"
    image        = "synod-test:1"
    memory       = 32
    command      = ["sleep", "3600"]
    stopTimeout  = 2
    environment  = [{ name = "RELEASE", value = tostring(var.v) }, { name = "EMPTY", value = "" }]
    portMappings = [{ name = "http", containerPort = 80 }]
    mountPoints  = [{ sourceVolume = "scratch", containerPath = "/scratch" }]
    healthCheck  = { command = ["CMD", "true"], interval = 5 }
    ulimits      = [{ name = "nofile", softLimit = 1024, hardLimit = 2048 }]
  }])
  network_mode = "bridge"
  volume {
    name = "scratch"
  }
  lifecycle {
    create_before_destroy = true
  }
}

resource "aws_ecs_task_definition" "volumes" {
  family                = "ecs-volumes"
  cpu                   = "1024"
  memory                = "2048"
  pid_mode              = "task"
  container_definitions = jsonencode([{ name = "main", image = "synod-test:1" }])
  volume {
    name      = "host"
    host_path = "/srv/data"
  }
  volume {
    name = "named"
    docker_volume_configuration {
      scope         = "shared"
      autoprovision = true
    }
  }
  volume {
    name = "shared"
    efs_volume_configuration {
      file_system_id = "fs-01234567"
    }
  }
  placement_constraints {
    type       = "memberOf"
    expression = "attribute:ecs.os-type == linux"
  }
}

resource "aws_ecs_service" "worker" {
  name                   = "ecs-worker"
  cluster                = data.aws_ecs_cluster.default.arn
  task_definition        = aws_ecs_task_definition.worker.arn
  desired_count          = var.v
  propagate_tags         = var.v == 1 ? "SERVICE" : "TASK_DEFINITION"
  enable_execute_command = var.v == 2
  wait_for_steady_state  = true
  deployment_circuit_breaker {
    enable   = true
    rollback = var.v == 2
  }
  ordered_placement_strategy {
    type  = "spread"
    field = "instanceId"
  }
  ordered_placement_strategy {
    type  = "binpack"
    field = var.v == 1 ? "cpu" : "memory"
  }
  timeouts {
    create = "3m"
    update = "3m"
  }
}

# The update removes each optional block.
resource "aws_ecs_service" "pooled" {
  name                 = "pooled"
  cluster              = aws_ecs_cluster.pooled.id
  task_definition      = aws_ecs_task_definition.worker.arn
  force_new_deployment = true
  capacity_provider_strategy {
    capacity_provider = one(aws_ecs_cluster_capacity_providers.pooled.default_capacity_provider_strategy).capacity_provider
    weight            = var.v
  }
  dynamic "placement_constraints" {
    for_each = range(2 - var.v)
    content {
      type = "distinctInstance"
    }
  }
  dynamic "service_connect_configuration" {
    for_each = range(2 - var.v)
    content {
      enabled = true
      service {
        port_name = "http"
        client_alias {
          port = 80
        }
      }
    }
  }
}

resource "aws_ecs_service" "daemon" {
  name                = "daemon"
  cluster             = aws_ecs_cluster.pooled.id
  task_definition     = aws_ecs_task_definition.worker.arn
  launch_type         = "EC2"
  scheduling_strategy = "DAEMON"
}

resource "aws_ecs_tag" "owner" {
  resource_arn = data.aws_ecs_cluster.default.arn
  key          = "owner"
  value        = "team-${var.v}"
}

data "aws_ecs_cluster" "default" {
  cluster_name = "default"
}

data "aws_ecs_clusters" "all" {
  lifecycle {
    postcondition {
      condition     = contains(self.cluster_arns, aws_ecs_cluster.pooled.arn)
      error_message = "The new cluster is not listed."
    }
  }
  depends_on = [aws_ecs_cluster.pooled]
}

data "aws_ecs_service" "worker" {
  cluster_arn  = data.aws_ecs_cluster.default.arn
  service_name = aws_ecs_service.worker.name
  lifecycle {
    postcondition {
      condition     = self.running_count == var.v
      error_message = "The service is steady, but its tasks do not run."
    }
  }
}

data "aws_ecs_task_definition" "worker" {
  task_definition = aws_ecs_task_definition.worker.family
}

data "aws_ecs_container_definition" "main" {
  task_definition = aws_ecs_task_definition.worker.arn
  container_name  = "main"
}

data "aws_ecs_task_execution" "migration" {
  cluster         = "default"
  task_definition = aws_ecs_task_definition.worker.arn
  desired_count   = 1
  overrides {
    container_overrides {
      name    = "main"
      command = ["true"]
    }
  }
}
