# The types that no ECS workload needs. Each must be refused as not supported, and create nothing.

locals {
  role = "arn:aws:iam::123456789012:role/any"
  bus  = "arn:aws:events:eu-west-1:123456789012:event-bus/default"
}

resource "aws_cloudwatch_alarm_mute_rule" "it" {
  name = "refused"
  rule {
    schedule {
      duration   = "PT1H"
      expression = "cron(0 2 * * *)"
    }
  }
}

resource "aws_cloudwatch_contributor_insight_rule" "it" {
  rule_name       = "refused"
  rule_definition = "{}"
}

resource "aws_cloudwatch_contributor_managed_insight_rule" "it" {
  resource_arn  = local.bus
  template_name = "refused"
}

resource "aws_cloudwatch_dashboard" "it" {
  dashboard_name = "refused"
  dashboard_body = "{}"
}

resource "aws_cloudwatch_metric_stream" "it" {
  firehose_arn  = "arn:aws:firehose:eu-west-1:123456789012:deliverystream/any"
  output_format = "json"
  role_arn      = local.role
}

resource "aws_cloudwatch_otel_enrichment" "it" {}

resource "aws_cloudwatch_event_archive" "it" {
  name             = "refused"
  event_source_arn = local.bus
}

resource "aws_cloudwatch_event_bus_policy" "it" {
  policy = "{}"
}

resource "aws_cloudwatch_event_endpoint" "it" {
  name = "refused"
  event_bus { event_bus_arn = local.bus }
  event_bus { event_bus_arn = local.bus }
  routing_config {
    failover_config {
      primary { health_check = "arn:aws:route53:::healthcheck/any" }
      secondary { route = "us-east-2" }
    }
  }
}

resource "aws_cloudwatch_event_permission" "it" {
  principal    = "*"
  statement_id = "refused"
}

resource "aws_ecs_express_gateway_service" "it" {
  execution_role_arn      = local.role
  infrastructure_role_arn = local.role
  primary_container { image = "any" }
}

resource "aws_ecs_task_set" "it" {
  cluster         = "default"
  service         = "any"
  task_definition = "any"
}

resource "aws_lb_cookie_stickiness_policy" "it" {
  name          = "refused"
  load_balancer = "classic"
  lb_port       = 80
}

resource "aws_lb_ssl_negotiation_policy" "it" {
  name          = "refused"
  load_balancer = "classic"
  lb_port       = 443
}

resource "aws_lb_trust_store" "it" {
  ca_certificates_bundle_s3_bucket = "any"
  ca_certificates_bundle_s3_key    = "any"
}

resource "aws_lb_trust_store_revocation" "it" {
  trust_store_arn       = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:truststore/any/1"
  revocations_s3_bucket = "any"
  revocations_s3_key    = "any"
}

resource "aws_service_discovery_public_dns_namespace" "it" {
  name = "refused.example"
}

resource "aws_cloudwatch_log_account_policy" "it" {
  policy_name     = "refused"
  policy_type     = "FIELD_INDEX_POLICY"
  policy_document = "{}"
}

resource "aws_cloudwatch_log_anomaly_detector" "it" {
  log_group_arn_list = ["arn:aws:logs:eu-west-1:123456789012:log-group:any"]
  enabled            = true
}

resource "aws_cloudwatch_log_data_protection_policy" "it" {
  log_group_name  = "any"
  policy_document = "{}"
}

resource "aws_cloudwatch_log_delivery" "it" {
  delivery_source_name     = "any"
  delivery_destination_arn = local.bus
}

resource "aws_cloudwatch_log_delivery_destination" "it" {
  name                      = "refused"
  delivery_destination_type = "XRAY"
}

resource "aws_cloudwatch_log_delivery_destination_policy" "it" {
  delivery_destination_name   = "any"
  delivery_destination_policy = "{}"
}

resource "aws_cloudwatch_log_delivery_source" "it" {
  name         = "refused"
  log_type     = "INFO_LOGS"
  resource_arn = local.bus
}

resource "aws_cloudwatch_log_destination" "it" {
  name       = "refused"
  role_arn   = local.role
  target_arn = local.bus
}

resource "aws_cloudwatch_log_destination_policy" "it" {
  destination_name = "any"
  access_policy    = "{}"
}

resource "aws_cloudwatch_log_index_policy" "it" {
  log_group_name  = "any"
  policy_document = "{}"
}

resource "aws_cloudwatch_log_subscription_filter" "it" {
  name            = "refused"
  log_group_name  = "any"
  filter_pattern  = ""
  destination_arn = local.bus
}

resource "aws_cloudwatch_log_transformer" "it" {
  log_group_arn = "arn:aws:logs:eu-west-1:123456789012:log-group:any"
  transformer_config {
    parse_json {}
  }
}

resource "aws_cloudwatch_query_definition" "it" {
  name         = "refused"
  query_string = "limit 1"
}

resource "aws_secretsmanager_secret_rotation" "it" {
  secret_id = "certificate-0"
  rotation_rules {
    automatically_after_days = 1
  }
}

resource "aws_network_interface" "it" {
  subnet_id = "subnet-0"
}

resource "aws_vpc_security_group_vpc_association" "it" {
  security_group_id = "sg-0"
  vpc_id            = "vpc-0"
}

# Its output is unknown in the plan, so the data sources fail in the apply, together with the resources.
resource "terraform_data" "later" {
  input = "refused"
}

data "aws_cloudwatch_contributor_managed_insight_rules" "it" {
  resource_arn = "${local.bus}-${terraform_data.later.output}"
}

data "aws_cloudwatch_event_source" "it" {
  name_prefix = terraform_data.later.output
}

data "aws_lb_trust_store" "it" {
  name = terraform_data.later.output
}
