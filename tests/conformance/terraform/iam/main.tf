data "aws_caller_identity" "iam" {}

data "aws_iam_policy_document" "trust" {
  statement {
    sid     = "V${var.v}"
    actions = ["sts:AssumeRole"]
    principals {
      type        = "Service"
      identifiers = ["ecs-tasks.amazonaws.com"]
    }
    condition {
      test     = "ArnLike"
      variable = "aws:SourceArn"
      values   = ["arn:aws:ecs:eu-west-1:${data.aws_caller_identity.iam.account_id}:*"]
    }
    condition {
      test     = "StringEquals"
      variable = "aws:SourceAccount"
      values   = [data.aws_caller_identity.iam.account_id]
    }
  }
}

data "aws_iam_policy_document" "queue" {
  statement {
    actions   = ["sqs:CreateQueue", "sqs:ReceiveMessage"]
    resources = ["arn:aws:sqs:*:*:default-jobs-${var.v}"]
  }
  statement {
    actions   = ["s3:GetObject"]
    resources = ["arn:aws:s3:::assets/a b+c%/*"]
  }
}

resource "aws_iam_role" "task" {
  name                 = "default-task"
  path                 = "/apps/"
  description          = var.v == 1 ? "The first release" : null
  max_session_duration = 3600 * var.v
  permissions_boundary = aws_iam_policy.boundary[var.v - 1].arn
  assume_role_policy   = data.aws_iam_policy_document.trust.json
  tags                 = { "v${var.v}" = "" }
}

resource "aws_iam_role" "execution" {
  name_prefix          = "default-execution-"
  permissions_boundary = var.v == 1 ? data.aws_iam_policy.execution.arn : null
  assume_role_policy   = data.aws_iam_policy_document.trust.json
}

resource "aws_iam_role_policy" "inline" {
  name = "from-the-office"
  role = aws_iam_role.task.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow", Action = "sqs:*", Resource = "*"
      Condition = { IpAddress = { "aws:SourceIp" = "192.0.2.${var.v}" } }
    }]
  })
}

resource "aws_iam_role_policies_exclusive" "task" {
  role_name    = aws_iam_role.task.name
  policy_names = [aws_iam_role_policy.inline.name]
}

resource "aws_iam_policy" "queue" {
  name        = "default-queue"
  path        = "/apps/"
  description = "Reads the queue"
  policy      = data.aws_iam_policy_document.queue.json
  tags        = { "v${var.v}" = "yes" }
}

resource "aws_iam_role_policy_attachment" "queue" {
  role       = aws_iam_role.task.name
  policy_arn = aws_iam_policy.queue.arn
}

data "aws_iam_policy" "execution" {
  name = "AmazonECSTaskExecutionRolePolicy"
}

resource "aws_iam_role_policy_attachment" "execution" {
  role       = aws_iam_role.execution.name
  policy_arn = data.aws_iam_policy.execution.arn
}

resource "aws_iam_role_policy_attachments_exclusive" "execution" {
  role_name   = aws_iam_role.execution.name
  policy_arns = [aws_iam_role_policy_attachment.execution.policy_arn]
}

data "aws_iam_role" "task" {
  name = aws_iam_role.task.id
}

data "aws_iam_roles" "apps" {
  path_prefix = data.aws_iam_role.task.path
  lifecycle {
    postcondition {
      condition     = contains(self.arns, aws_iam_role.task.arn)
      error_message = "The role is not listed under its path."
    }
  }
}

data "aws_iam_session_context" "iam" {
  arn = data.aws_caller_identity.iam.arn
}

data "aws_iam_session_context" "task" {
  arn = "arn:aws:sts::${data.aws_caller_identity.iam.account_id}:assumed-role/${aws_iam_role.task.id}/0123abcd"
  lifecycle {
    postcondition {
      condition     = self.issuer_arn == aws_iam_role.task.arn
      error_message = "A task's session does not lead to its role."
    }
  }
}

resource "aws_iam_policy" "boundary" {
  count = 2
  name  = "default-boundary-${count.index}"
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sqs:Receive*", Resource = "arn:aws:sqs:*:*:*-${var.v}" }]
  })
}

data "aws_iam_principal_policy_simulation" "task" {
  policy_source_arn = aws_iam_role.task.arn
  action_names      = ["sqs:CreateQueue", "sqs:ReceiveMessage"]
  resource_arns     = ["arn:aws:sqs:eu-west-1:${data.aws_caller_identity.iam.account_id}:default-jobs-${var.v}"]
  depends_on        = [aws_iam_role_policy_attachment.queue]
  lifecycle {
    postcondition {
      condition     = [for it in self.results : it.action_name if it.allowed] == ["sqs:ReceiveMessage"]
      error_message = "The role does not have exactly what both its policy and its boundary allow."
    }
  }
}

resource "aws_iam_role" "reader" {
  count              = 2
  name               = "default-reader-${count.index}"
  assume_role_policy = data.aws_iam_policy_document.trust.json
}

resource "aws_iam_policy" "readers" {
  name   = "default-readers"
  policy = data.aws_iam_policy_document.queue.json
}

resource "aws_iam_policy_attachment" "readers" {
  name       = "readers"
  policy_arn = aws_iam_policy.readers.arn
  roles      = [aws_iam_role.reader[var.v - 1].name]
}

data "aws_iam_role_policies" "task" {
  role_name = aws_iam_role_policy.inline.role
}

data "aws_iam_role_policy_attachments" "task" {
  role_name = aws_iam_role_policy_attachment.queue.role
}
