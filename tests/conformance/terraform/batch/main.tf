# Batch. Every ECS cluster is a compute environment.

resource "aws_ecs_cluster" "jobs" {
  name = "batch-jobs"
}

data "aws_batch_compute_environment" "jobs" {
  name = aws_ecs_cluster.jobs.name
}

resource "aws_batch_scheduling_policy" "fair" {
  name = "batch-fair"
  fair_share_policy {
    share_distribution {
      share_identifier = "team${var.v}"
    }
  }
}

resource "aws_batch_job_queue" "nightly" {
  name                  = "batch-nightly"
  state                 = "ENABLED"
  priority              = var.v
  scheduling_policy_arn = aws_batch_scheduling_policy.fair.arn
  compute_environment_order {
    order               = 1
    compute_environment = data.aws_batch_compute_environment.jobs.arn
  }
}

resource "aws_batch_job_definition" "render" {
  name                  = "batch-render"
  type                  = "container"
  platform_capabilities = ["FARGATE"]
  parameters            = { scene = "all" }
  propagate_tags        = true
  container_properties = jsonencode({
    image                = "synod-test:1"
    command              = ["echo", "Ref::scene"]
    environment          = [{ name = "RELEASE", value = tostring(var.v) }]
    resourceRequirements = [{ type = "VCPU", value = "0.25" }, { type = "MEMORY", value = "512" }]
    networkConfiguration = { assignPublicIp = "ENABLED" }
  })
  retry_strategy {
    attempts = 3
    evaluate_on_exit {
      action       = "EXIT"
      on_exit_code = "2"
    }
  }
  timeout {
    attempt_duration_seconds = 600
  }
}

data "aws_batch_job_definition" "render" {
  arn = aws_batch_job_definition.render.arn
}

data "aws_batch_job_queue" "nightly" {
  name = aws_batch_job_queue.nightly.name
}

data "aws_batch_scheduling_policy" "fair" {
  arn = aws_batch_scheduling_policy.fair.arn
}
