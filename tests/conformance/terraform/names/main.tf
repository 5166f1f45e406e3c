# Cloud Map.

resource "aws_service_discovery_private_dns_namespace" "internal" {
  name        = "names.internal"
  description = "Release ${var.v}"
  vpc         = "vpc-01234567"
}

resource "aws_service_discovery_http_namespace" "mesh" {
  name        = "names-mesh"
  description = "Without DNS"
}

resource "aws_service_discovery_service" "db" {
  name        = "db"
  description = "Release ${var.v}"
  dns_config {
    namespace_id = aws_service_discovery_private_dns_namespace.internal.id
    dns_records {
      type = "SRV"
      ttl  = 10
    }
    dns_records {
      type = "A"
      ttl  = 10 * var.v
    }
  }
  health_check_custom_config {
    failure_threshold = 1
  }
}

resource "aws_service_discovery_service" "cache" {
  name          = "cache"
  description   = "Release ${var.v}"
  namespace_id  = aws_service_discovery_http_namespace.mesh.id
  force_destroy = true
}

resource "aws_service_discovery_instance" "db" {
  instance_id = "primary"
  service_id  = aws_service_discovery_service.db.id
  attributes  = { AWS_INSTANCE_IPV4 = "192.0.2.${var.v}", AWS_INSTANCE_PORT = 5432 }
}

data "aws_service_discovery_dns_namespace" "internal" {
  name = aws_service_discovery_private_dns_namespace.internal.name
  type = "DNS_PRIVATE"
}

data "aws_service_discovery_http_namespace" "mesh" {
  name = aws_service_discovery_http_namespace.mesh.name
}

data "aws_service_discovery_service" "db" {
  name         = aws_service_discovery_service.db.name
  namespace_id = data.aws_service_discovery_dns_namespace.internal.id
}
