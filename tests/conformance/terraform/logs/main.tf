# Log groups, streams, metric filters, secrets and parameters, with their policies and data sources.
variable "v" { type = number }

resource "aws_cloudwatch_log_group" "app" {
  name              = "/logs/app"
  retention_in_days = var.v == 1 ? 7 : 0
  kms_key_id        = var.v == 1 ? null : "arn:aws:kms:eu-west-1:000000000000:key/logs"
  tags              = { version = var.v }
}

resource "aws_cloudwatch_log_group" "audit" {
  name_prefix                 = "/logs/audit-"
  log_group_class             = "INFREQUENT_ACCESS"
  deletion_protection_enabled = var.v == 1
  kms_key_id                  = var.v == 1 ? "arn:aws:kms:eu-west-1:000000000000:key/logs" : null
}

resource "aws_cloudwatch_log_stream" "worker" {
  name           = "worker/${var.v}"
  log_group_name = aws_cloudwatch_log_group.app.name
}

resource "aws_cloudwatch_log_metric_filter" "errors" {
  name           = "errors"
  log_group_name = aws_cloudwatch_log_group.app.name
  pattern        = var.v == 1 ? "" : "?ERROR ?\"level=error\""
  metric_transformation {
    namespace     = "logs"
    name          = "Errors"
    value         = var.v
    default_value = var.v == 1 ? null : 0
    unit          = var.v == 1 ? null : "Count"
  }
}

locals {
  log_delivery = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Sid       = "Delivery${var.v}"
      Effect    = "Allow"
      Principal = { Service = "events.amazonaws.com" }
      Action    = ["logs:CreateLogStream", "logs:PutLogEvents"]
      Resource  = "${aws_cloudwatch_log_group.app.arn}:*"
    }]
  })
  secret_needs_tls = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Deny"
      Principal = { AWS = "arn:aws:iam::000000000000:role/reports-${var.v}" }
      Action    = "secretsmanager:GetSecretValue"
      Resource  = "*"
      Condition = { Bool = { "aws:SecureTransport" = "false" } }
    }]
  })
}

resource "aws_cloudwatch_log_resource_policy" "account" {
  policy_name     = "delivery"
  policy_document = local.log_delivery
}

resource "aws_cloudwatch_log_resource_policy" "group" {
  resource_arn    = aws_cloudwatch_log_group.app.arn
  policy_document = local.log_delivery
}

data "aws_cloudwatch_log_group" "app" {
  name       = aws_cloudwatch_log_group.app.name
  depends_on = [aws_cloudwatch_log_group.app]
}

data "aws_cloudwatch_log_groups" "all" {
  log_group_name_prefix = "/logs/"
  depends_on            = [aws_cloudwatch_log_group.app, aws_cloudwatch_log_group.audit]
}

resource "aws_secretsmanager_secret" "db" {
  name        = "logs/db"
  description = "Version ${var.v}"

  recovery_window_in_days = 0
}

resource "aws_secretsmanager_secret" "key" {
  name_prefix             = "logs/key-"
  description             = var.v == 1 ? "Removed by the update" : null
  kms_key_id              = "alias/keys-${var.v}"
  policy                  = local.secret_needs_tls
  recovery_window_in_days = 0
}

resource "aws_secretsmanager_secret_policy" "db" {
  secret_arn          = aws_secretsmanager_secret.db.arn
  policy              = local.secret_needs_tls
  block_public_policy = true
}

resource "aws_secretsmanager_secret_version" "db" {
  secret_id     = aws_secretsmanager_secret.db.id
  secret_string = jsonencode({ password = "p${var.v}" })
}

resource "aws_secretsmanager_secret_version" "key" {
  secret_id      = aws_secretsmanager_secret.key.id
  secret_binary  = base64encode("key")
  version_stages = ["AWSCURRENT", "stage-${var.v}"]
}

resource "aws_secretsmanager_secret" "tagged" {
  name                    = "logs-tagged"
  recovery_window_in_days = 0
  lifecycle {
    ignore_changes = [tags, tags_all]
  }
}

resource "aws_secretsmanager_tag" "owner" {
  secret_id = aws_secretsmanager_secret.tagged.id
  key       = "owner"
  value     = "team-${var.v}"
}

data "aws_secretsmanager_secret" "db" {
  arn = aws_secretsmanager_secret_policy.db.secret_arn
}

data "aws_secretsmanager_secrets" "all" {
  filter {
    name   = "name"
    values = ["logs/"]
  }
  depends_on = [aws_secretsmanager_secret.db, aws_secretsmanager_secret.key]
}

data "aws_secretsmanager_secret_version" "db" {
  secret_id  = aws_secretsmanager_secret.db.id
  depends_on = [aws_secretsmanager_secret_version.db]
  lifecycle {
    postcondition {
      condition     = jsondecode(self.secret_string).password == "p${var.v}"
      error_message = "The current version is not the one that was put last."
    }
  }
}

data "aws_secretsmanager_secret_versions" "db" {
  secret_id  = aws_secretsmanager_secret.db.id
  depends_on = [aws_secretsmanager_secret_version.db]
}

data "aws_secretsmanager_secret_rotation" "db" {
  secret_id = aws_secretsmanager_secret.db.id
}

data "aws_secretsmanager_random_password" "new" {
  password_length = 20
}

resource "aws_ssm_parameter" "url" {
  name            = "/logs/url"
  type            = "String"
  value           = "v${var.v}"
  description     = var.v == 1 ? "Removed by the update" : null
  allowed_pattern = var.v == 1 ? "^v1$" : null
}

resource "aws_ssm_parameter" "token" {
  name  = "/logs/deep/token"
  type  = "SecureString"
  value = "t${var.v}"
  tier  = var.v == 1 ? "Standard" : "Advanced"
}

resource "aws_ssm_parameter" "zones" {
  name  = "logs-zones"
  type  = "StringList"
  value = "a,b"
  tier  = "Intelligent-Tiering"
}

data "aws_ssm_parameter" "token" {
  name = aws_ssm_parameter.token.arn
}

data "aws_ssm_parameters_by_path" "all" {
  path       = "/logs"
  recursive  = true
  depends_on = [aws_ssm_parameter.url, aws_ssm_parameter.token]
}
